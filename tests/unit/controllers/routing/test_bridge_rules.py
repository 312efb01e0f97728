"""Which Services the bridge covers, and which endpoints it copies. The model covers the order of events."""

import pytest
from msgspec.structs import replace

from raftq_k8s.controllers.own_address import own_route
from raftq_k8s.controllers.pod_model import LeaderAnnotations, ObservedPod
from raftq_k8s.controllers.pods.readiness import WatchedPod
from raftq_k8s.controllers.routing import bridge_rules
from raftq_k8s.controllers.routing.services import selecting_services
from raftq_k8s.handover.transfer_target import READY, PodHealth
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

OWN = own_route("raftq-bridge", PodReference("raftq-0", "u"), "", ["10.0.0.1"], ())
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


def writes(services, published=(), copied=(), pod=FORMER_POD, slots=1):
    """Return the leader's writes by Service. The first slice of the pool belongs to the Service `web`."""
    names = bridge_rules.slice_names("raftq", "IPv4")[:slots]
    observed = {name: slice_with(name=name, service="raftq-bridge") for name in names}
    observed[names[0]] = slice_with(*copied, name=names[0])
    situation = bridge_rules.Situation(
        services=services,
        kubernetes_slices=[slice_with(*published)],
        find_pod={"raftq-1": pod}.get,
        label_key="role",
        since_change_s=0.0,
    )
    decisions = bridge_rules.decide_leader_writes("raftq", observed, OWN, LeaderAnnotations(5, "c"), situation)
    return {each.service: each for each in decisions}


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


def test_copy_goes_when_the_service_no_longer_selects_the_label():
    assert writes([], copied=[FORMER])["web"].endpoints == ()


def test_copy_is_left_alone_if_the_service_now_selects_its_pod_in_another_way():
    assert writes([], published=[FORMER], copied=[FORMER]) == {}


def test_copy_follows_the_conditions_in_kubernetes_slice():
    terminating = replace(FORMER, conditions=EndpointConditions(False, True, True))
    assert writes([service()], published=[terminating], copied=[FORMER])["web"].endpoints == (terminating,)
