"""Which Services the bridge covers, and what it copies and withdraws. The model covers the order of events."""

from copy import replace

import pytest

from raftq_k8s.controllers.handover.transfer_target import READY, PodHealth
from raftq_k8s.controllers.own_address import own_route
from raftq_k8s.controllers.pod_model import LeaderAnnotations, ObservedPod
from raftq_k8s.controllers.pods.readiness import WatchedPod
from raftq_k8s.controllers.routing import bridge_rules
from raftq_k8s.controllers.routing.services import selecting_services
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import (
    SERVICE_LABEL,
    Endpoint,
    EndpointConditions,
    EndpointPort,
    EndpointSlice,
    ObjectMeta,
    PodReference,
    Service,
)
from raftq_k8s.kube.slice_writes import CreateSlice, WriteSlice

OWN = own_route("raftq-bridge", PodReference("raftq-0", "u"), "", ["10.0.0.1"], ())
POOL = bridge_rules.slice_names("raftq", "IPv4")
LABELS = {"app": "raftq", "role": "follower"}
META = {"uid": "u", "resourceVersion": "1"}
PORTS = (EndpointPort("grpc", 9000, app_protocol="kubernetes.io/h2c"),)
FORMER = Endpoint(("10.0.0.2",), EndpointConditions(True, True, False), "node", PodReference("raftq-1", "u1"), "zone")
FORMER_POD = WatchedPod(
    ObservedPod("raftq-1", "u1", "1", "follower", LeaderAnnotations(), True), READY, None, LABELS, ()
)


def service(name="web", created="2026-01-01T00:00:00Z", **spec):
    spec = {"selector": {"role": "leader"}, "ipFamilies": ["IPv4"]} | spec
    return go_json.convert({"metadata": META | {"name": name, "creationTimestamp": created}, "spec": spec}, Service)


@pytest.mark.parametrize(
    ("spec", "is_selecting"),
    [
        ({"selector": {"app": "raftq", "role": "leader"}}, True),
        ({"selector": {"app": "other", "role": "leader"}}, False),
        ({"selector": {"app": "raftq", "role": "follower"}}, False),
        ({"selector": {"app": "raftq"}}, False),
        ({"selector": None}, False),
        ({"type": "ExternalName"}, False),
    ],
)
def test_only_services_that_select_the_label_of_this_pod_are_covered(spec, is_selecting):
    assert bool(selecting_services([service(**spec)], LABELS, "role")) is is_selecting


def slice_with(*endpoints, name="web-x", service="web"):
    return EndpointSlice(ObjectMeta(name, "u", "1", {SERVICE_LABEL: service}), endpoints=endpoints, ports=PORTS)


def situation_with(services, *kubernetes_slices, pod=FORMER_POD, since_change_s=0.0):
    return bridge_rules.Situation(
        services=services,
        kubernetes_slices=kubernetes_slices,
        find_pod={"raftq-1": pod}.get,
        label_key="role",
        since_change_s=since_change_s,
    )


def with_role(role):
    return FORMER_POD._replace(metadata=replace(FORMER_POD.metadata, role=role))


def leader_writes(slices, situation):
    observed = {each.metadata.name: each for each in slices}
    return list(bridge_rules.decide_leader_writes("raftq", observed, OWN, LeaderAnnotations(5, "c"), situation))


def writes(services, published=(), copied=(), pod=FORMER_POD, slots=1, since_change_s=0.0):
    """Return the leader's writes by Service. The first slice of the pool belongs to the Service `web`."""
    unassigned = [slice_with(name=name, service="raftq-bridge") for name in POOL[1:slots]]
    situation = situation_with(services, slice_with(*published), pod=pod, since_change_s=since_change_s)
    return {each.service: each for each in leader_writes([slice_with(*copied, name=POOL[0]), *unassigned], situation)}


def test_new_service_does_not_displace_an_older_one_from_the_pool():
    older = [service(f"web-{number}") for number in range(bridge_rules.MAX_SERVICES)]
    services = selecting_services([service("a", created="2026-01-02T00:00:00Z"), *older], LABELS, "role")
    assert set(writes(services, slots=bridge_rules.MAX_SERVICES)) == {each.metadata.name for each in older}


def test_family_that_the_service_or_the_pod_lacks_is_left_out():
    assert set(writes([service("six", ipFamilies=["IPv6"]), service("both", ipFamilies=["IPv6", "IPv4"])])) == {"both"}


@pytest.mark.parametrize(
    ("conditions", "health", "publishes_unready", "is_copied"),
    [
        (EndpointConditions(True, True, False), READY, False, True),
        (EndpointConditions(), READY, False, True),
        (EndpointConditions(False, True, True), PodHealth(ready=True, terminating=True), False, True),
        (EndpointConditions(False, False, True), READY, False, False),
        (EndpointConditions(False, False, False), READY, False, False),
        (EndpointConditions(True, True, False), PodHealth(ready=False), False, False),
        (EndpointConditions(True, False, False), PodHealth(ready=False), True, True),
    ],
)
def test_endpoint_that_gets_traffic_is_copied_with_its_conditions_and_ports(
    conditions, health, publishes_unready, is_copied
):
    endpoint = replace(FORMER, conditions=conditions)
    web = service(publishNotReadyAddresses=publishes_unready)
    write = writes([web], published=[endpoint], pod=FORMER_POD._replace(health=health))["web"]
    assert (write.endpoints, write.ports, write.owners) == ((endpoint,) if is_copied else (), PORTS, (OWN.pod,))


@pytest.mark.parametrize(
    ("pod", "stays"),
    [
        pytest.param(FORMER_POD, True, id="only unlabelled"),
        pytest.param(None, False, id="deleted"),
        pytest.param(FORMER_POD._replace(health=PodHealth(ready=False)), False, id="unready"),
        pytest.param(FORMER_POD._replace(labels={"app": "debug"}), False, id="relabelled"),
        pytest.param(FORMER_POD._replace(metadata=replace(FORMER_POD.metadata, uid="new")), False, id="replaced"),
        pytest.param(FORMER_POD._replace(metadata=replace(FORMER_POD.metadata, ours=False)), False, id="foreign"),
    ],
)
def test_copy_stays_only_if_its_pod_lacks_nothing_but_the_label(pod, stays):
    web = service(selector={"app": "raftq", "role": "leader"})
    assert writes([web], copied=[FORMER], pod=pod)["web"].endpoints == ((FORMER,) if stays else ())


def test_copy_that_stays_keeps_its_ports():
    write = writes([service()], copied=[FORMER])["web"]
    assert (write.endpoints, write.ports) == ((FORMER,), PORTS)


@pytest.mark.parametrize(("role", "stays"), [("leader", True), ("follower", False), (None, False)])
def test_copy_outlasts_the_limit_while_its_pod_has_the_label(role, stays):
    write = writes([service()], copied=[FORMER], pod=with_role(role), since_change_s=bridge_rules.LIMIT_S + 1)["web"]
    assert (write.endpoints, write.ports) == ((FORMER,) if stays else (), PORTS)


def test_copy_goes_when_the_service_no_longer_selects_the_label():
    assert writes([], copied=[FORMER])["web"].endpoints == ()


@pytest.mark.parametrize("other", ["api", "www"])
def test_pod_does_not_qualify_for_a_service_because_another_one_selects_it(other):
    services = [service(selector={"app": "other", "role": "leader"}), service(other)]
    assert writes(services, copied=[FORMER], slots=2)["web"].endpoints == ()


@pytest.mark.parametrize("other", ["api", "www"])
def test_endpoint_of_another_service_is_not_copied(other):
    situation = situation_with([service()], slice_with(FORMER, service=other))
    (write,) = leader_writes([slice_with(name=POOL[0])], situation)
    assert write.endpoints == ()


def test_endpoint_that_refers_to_no_pod_is_not_copied():
    assert writes([service()], published=[Endpoint(("10.6.6.6",)), FORMER])["web"].endpoints == (FORMER,)


def test_copy_is_left_alone_if_the_service_now_selects_its_pod_in_another_way():
    assert writes([], published=[FORMER], copied=[FORMER]) == {}


def test_copy_follows_the_conditions_in_kubernetes_slice():
    terminating = replace(FORMER, conditions=EndpointConditions(False, True, True))
    assert writes([service()], published=[terminating], copied=[FORMER])["web"].endpoints == (terminating,)


@pytest.mark.parametrize(
    ("services", "copied"),
    [(["web", "new"], ()), (["new"], (FORMER,))],
    ids=["its Service needs it", "it still has an address"],
)
def test_new_service_does_not_get_a_slice_that_is_in_use(services, copied):
    situation = situation_with([*map(service, services)])
    old, new = leader_writes([slice_with(*copied, name=POOL[0])], situation)
    assert (old.service, new) == ("web", CreateSlice(POOL[1], OWN.service, "IPv4"))


@pytest.mark.parametrize("published", [None, (FORMER,)], ids=["left empty", "with a copy"])
def test_slice_without_ports_gets_one_valid_write(published):
    """Kubernetes returns `null` for the empty lists of a slice."""
    found = replace(slice_with(name=POOL[0]), endpoints=None, ports=None)
    situation = situation_with([service()], replace(slice_with(), endpoints=published, ports=None))
    (write,) = leader_writes([found], situation)
    assert (write.patch()["endpoints"], write.patch()["ports"]) == (published or (), ())

    metadata = replace(found.metadata, labels=write.patch()["metadata"]["labels"], annotations=write.annotations)
    assert leader_writes([replace(found, metadata=metadata, endpoints=published)], situation) == [None]


def test_service_without_ip_families_does_not_keep_others_from_being_covered():
    assert set(writes([service("none", ipFamilies=None), service()])) == {"web"}


def test_slice_that_has_lost_its_service_label_becomes_unassigned():
    (write,) = leader_writes([EndpointSlice(ObjectMeta(POOL[0], "u", "1"))], situation_with([]))
    assert write.service == OWN.service


@pytest.mark.parametrize(
    ("copied", "published", "role", "past_limit_s", "is_withdrawn"),
    [
        pytest.param([FORMER], [], "follower", 1, True, id="left behind"),
        pytest.param([FORMER], [], "follower", -1, False, id="before the limit"),
        pytest.param([FORMER], [FORMER], "follower", 1, False, id="published"),
        pytest.param([FORMER], [], "leader", 1, False, id="labelled"),
        pytest.param([], [], "follower", 1, False, id="empty"),
    ],
)
def test_follower_withdraws_only_a_copy_that_was_left_behind(copied, published, role, past_limit_s, is_withdrawn):
    found = slice_with(*copied, name=POOL[0])
    since_change_s = bridge_rules.LIMIT_S + past_limit_s
    situation = situation_with([service()], slice_with(*published), pod=with_role(role), since_change_s=since_change_s)
    removals = list(bridge_rules.decide_removals({POOL[0]: found}, situation))
    assert removals == ([WriteSlice(found, ())] if is_withdrawn else [])


@pytest.mark.parametrize(
    ("selecting", "published", "pod", "label_may_move", "is_kept"),
    [
        pytest.param("web", [], FORMER_POD, False, False, id="before the label"),
        pytest.param("web", [], with_role(None), False, False, id="no role"),
        pytest.param("web", [], FORMER_POD, True, True, id="label on its way"),
        pytest.param("web", [], with_role("leader"), False, True, id="labelled"),
        pytest.param("web", [], None, False, True, id="unknown pod"),
        pytest.param("web", [FORMER], FORMER_POD, False, True, id="published"),
        pytest.param("other", [FORMER], with_role("leader"), True, False, id="no longer selected"),
    ],
)
def test_returning_leader_remembers_its_withdrawn_copy_while_kubernetes_may_publish_its_pod(
    selecting, published, pod, label_may_move, is_kept
):
    """The returning leader is raftq-1."""
    targets = frozenset({("web", "IPv4")})
    situation = situation_with([service(selecting)], slice_with(*published), pod=pod)
    kept = bridge_rules.track_returns(targets, {}, FORMER.target_ref, situation, label_may_move=label_may_move)
    assert kept == (targets if is_kept else frozenset())
