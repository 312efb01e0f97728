"""An upgrade with `leaderPorts` keeps what clients and files depend on, or is rejected with a remedy that works."""

import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.rendered_chart import Deployment, Object, Objects, Refused, allowed

pytestmark = pytest.mark.slow

PORTS = [{"name": "web", "containerPort": 8080}, {"name": "admin", "containerPort": 9080}]
WEB = {"name": "web", "image": "web", "ports": PORTS}
SITE = {"port": 80, "targetPort": "web"}
PROXIED = {
    "proxy": {"ports": [{"name": "web-proxy", "port": 8081, "targetPort": 8080}]},
    "service": {"extraPorts": [{"name": "site", "port": 80, "targetPort": "web-proxy"}], "directHttpApi": False},
}
UNPROXIED = {"service": {"extraPorts": [{"name": "site", **SITE}]}}


def install(deployment: Deployment, **values: Any) -> Objects:
    with fake_cluster() as cluster:
        return deployment.template(cluster=cluster, **{"extraContainers": [WEB], **values})


def pod(ordinal: int, spec: Object, *, is_ready: bool) -> Object:
    status = {"conditions": [{"type": "Ready", "status": str(is_ready)}]}
    return {"kind": "Pod", "metadata": {"name": f"raftq-{ordinal}"}, "spec": spec, "status": status}


def running(chart: Objects, *, pods_of: Objects | None = None, ready: int = 3) -> list[Object]:
    """Return the objects that the chart looks up. With `pods_of`, the rollout has not replaced those pods yet."""
    revisions = {"currentRevision": "1", "updateRevision": "2" if pods_of else "1"}
    statefulset = chart.one("StatefulSet") | {"status": {"readyReplicas": ready, **revisions}}
    spec = (pods_of or chart).pod()["spec"]
    pods = [pod(each, spec, is_ready=each < ready) for each in range(3)]
    services = [chart.one("Service", name) for name in ("raftq", "raftq-leader")]
    policies = [each for each in chart if (each["kind"], each["metadata"]["name"]) == ("NetworkPolicy", "raftq")]
    objects = [statefulset, *services, *policies]
    owner = {"meta.helm.sh/release-name": "raftq", "meta.helm.sh/release-namespace": "here"}
    for each in objects:
        each["metadata"]["annotations"] = each["metadata"].get("annotations", {}) | owner
    return [*objects, *pods]


def upgrade(deployment: Deployment, objects: list[Object], **values: Any) -> Objects:
    with fake_cluster(*objects) as cluster:
        return deployment.template(cluster=cluster, **{"extraContainers": [WEB], **values})


def rejection(deployment: Deployment, objects: list[Object], **values: Any) -> str:
    with pytest.raises(Refused) as refused:
        upgrade(deployment, objects, **values)
    return refused.value.chart_message


def targets(chart: Objects, service: str = "raftq-leader") -> dict[int, tuple[str, object]]:
    return {each["port"]: (each["name"], each["targetPort"]) for each in chart.one("Service", service)["spec"]["ports"]}


@pytest.mark.parametrize("is_orphaned", [False, True])
def test_move_from_the_older_values_changes_no_pod_and_no_port(deployment: Deployment, is_orphaned: bool) -> None:
    before = install(deployment, **PROXIED)
    objects = [each for each in running(before) if not (is_orphaned and each["kind"] == "StatefulSet")]
    after = upgrade(deployment, objects, leaderPorts=[SITE])
    assert after.pod() == before.pod()
    for service in ("raftq-leader", "raftq-leader-direct"):
        assert targets(after, service) == targets(before, service)
    assert upgrade(deployment, running(after), leaderPorts=[SITE]).pod() == before.pod()


def test_added_port_takes_neither_the_number_nor_the_name_of_a_running_one(deployment: Deployment) -> None:
    before = install(deployment, leaderPorts=[SITE])
    entries = [9080, 8080, SITE]
    after = upgrade(deployment, running(before), leaderPorts=entries)
    expected = {80: ("web", 17080), 8080: ("tcp-8080", 17080), 9080: ("admin", 17081)}
    assert targets(after, "raftq-leader-direct") == expected
    assert upgrade(deployment, running(after, pods_of=before), leaderPorts=entries).pod() == after.pod()


def test_running_number_stays_when_a_lower_port_is_added_or_removed(deployment: Deployment) -> None:
    added = upgrade(deployment, running(install(deployment, leaderPorts=[9080])), leaderPorts=[8080, 9080])
    assert targets(added, "raftq-leader-direct") == {8080: ("web", 17081), 9080: ("admin", 17080)}
    assert upgrade(deployment, running(added), leaderPorts=[8080, 9080]).pod() == added.pod()
    removed = upgrade(deployment, running(install(deployment, leaderPorts=[8080, 9080])), leaderPorts=[9080])
    assert targets(removed, "raftq-leader-direct") == {9080: ("admin", 17081)}


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"leaderPorts": [SITE, 8080]}, [8080]),
        ({"leaderPorts": [SITE]}, [SITE | {"proxy": False}]),
        (UNPROXIED, [SITE | {"proxy": False}]),
    ],
    ids=["port removed", "proxy removed", "no proxy"],
)
def test_harmless_change_passes(deployment: Deployment, before: Object, after: list[object]) -> None:
    upgrade(deployment, running(install(deployment, **before)), leaderPorts=after)


@pytest.mark.parametrize("ports", [[], PORTS], ids=["undeclared", "declared"])
def test_mistaken_entries_can_be_corrected_while_the_pods_are_ready(
    deployment: Deployment, ports: list[Object]
) -> None:
    corrections: list[tuple[Object, Object]] = [
        ({"port": 80}, {"targetPort": 8080}),
        ({"port": 81, "targetPort": 9080}, {"targetPort": 8080}),
        ({"port": 82, "targetPort": 9080, "proxy": False}, {"targetPort": 8080}),
        ({"port": 38, "targetPort": 8083}, {"port": 83}),
        ({"port": 84, "name": "stie"}, {"name": "site"}),
    ]
    containers = [WEB | {"ports": ports}]
    before = install(deployment, extraContainers=containers, leaderPorts=[entry for entry, _ in corrections])
    corrected = [entry | change for entry, change in corrections]
    after = targets(upgrade(deployment, running(before), extraContainers=containers, leaderPorts=corrected))
    assert [after[port][1] for port in range(80, 84)] == ["raftq-tcp-8080", "raftq-tcp-8080", 8080, "raftq-tcp-8083"]
    assert after[84][0] == "site"


def test_stalled_rollout_that_removes_the_proxy_can_be_undone(deployment: Deployment) -> None:
    before, broken = (install(deployment, leaderPorts=[entry]) for entry in (SITE, SITE | {"proxy": False}))
    objects = [*running(broken, pods_of=before, ready=2)[:-1], pod(2, broken.pod()["spec"], is_ready=False)]
    assert upgrade(deployment, objects, leaderPorts=[SITE]).pod() == before.pod()


def test_proxy_is_added_in_one_step_if_no_pod_is_ready_or_all_stop(deployment: Deployment) -> None:
    before = install(deployment, **UNPROXIED)
    upgrade(deployment, running(before), leaderPorts=[SITE], replicaCount=0)
    upgrade(deployment, running(before, ready=0), leaderPorts=[SITE])


def test_unproxied_port_can_change_its_number_or_its_name_by_using_the_other(deployment: Deployment) -> None:
    entry = SITE | {"proxy": False}
    objects = running(install(deployment, leaderPorts=[entry]))
    moved, renamed = ([WEB | {"ports": [PORTS[0] | each]}] for each in ({"containerPort": 8090}, {"name": "site"}))
    upgrade(deployment, objects, leaderPorts=[entry], extraContainers=moved)
    message = rejection(deployment, objects, leaderPorts=[entry | {"targetPort": "site"}], extraContainers=renamed)
    assert "number 8080" in message
    upgrade(deployment, objects, leaderPorts=[entry | {"targetPort": 8080}], extraContainers=renamed)


def test_proxy_is_added_to_a_port_with_clients_in_the_two_steps_that_the_message_gives(deployment: Deployment) -> None:
    before = install(deployment, **UNPROXIED)
    [item] = re.findall(r"\{name: .*?\}", rejection(deployment, running(before), leaderPorts=[SITE]))
    prepared = upgrade(deployment, running(before), proxy={"ports": [yaml.safe_load(item)]}, **UNPROXIED)
    assert item in rejection(deployment, running(prepared, pods_of=before), leaderPorts=[SITE])
    assert targets(upgrade(deployment, running(prepared), leaderPorts=[SITE]))[80] == ("site", "raftq-tcp-8080")


def test_only_an_application_that_already_runs_keeps_raftqs_user(
    deployment: Deployment, chart_with_notes: Path
) -> None:
    def keeps_user(before: Objects, **values: Any) -> bool:
        after = upgrade(deployment, running(before), chart=chart_with_notes, leaderPorts=[SITE], **values)
        is_kept = "runAsUser" in after.pod()["spec"]["securityContext"]
        assert ("65532" in after.notes()) == is_kept
        return is_kept

    assert keeps_user(install(deployment))
    assert not keeps_user(install(deployment), podSecurityContext={"runAsUser": None})
    assert not keeps_user(install(deployment, extraContainers=[]))


def test_removal_is_rejected_if_the_application_would_change_its_user(deployment: Deployment) -> None:
    objects = running(install(deployment, leaderPorts=[SITE]))
    assert "runAsUser" in rejection(deployment, objects)
    upgrade(deployment, objects, extraContainers=[WEB | {"securityContext": {"runAsUser": 1000}}])
    upgrade(deployment, objects, extraContainers=[])


def policy(name: str, **spec: object) -> Object:
    return {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name}, "spec": spec}


def test_notes_warn_only_of_a_later_policy_that_is_defeated(deployment: Deployment, chart_with_notes: Path) -> None:
    objects = [
        *running(install(deployment, leaderPorts=[SITE], networkPolicy={"allowExternal": True})),
        policy("database", podSelector={"matchLabels": {"app": "database"}}, policyTypes=["Ingress"]),
        policy("everyone", ingress=[{}], policyTypes=["Ingress"]),
        policy("nobody", policyTypes=["Ingress"]),
    ]
    extra = [policy("bundled")]
    notes = upgrade(deployment, objects, leaderPorts=[SITE], extraObjects=extra, chart=chart_with_notes).notes()
    assert [each for each in ("database", "everyone", "nobody", "bundled") if each in notes] == ["nobody", "bundled"]
    assert all(each in " ".join(notes.split()) for each in ("17080", "`allowExternal: false` under `networkPolicy`"))


def test_policy_in_extra_objects_is_not_defeated(deployment: Deployment) -> None:
    values: Object = {"leaderPorts": [SITE], "extraObjects": [policy("mine", podSelector={})]}
    installed = install(deployment, **values)
    upgraded = upgrade(deployment, running(installed), **values)
    assert not any(allowed(each.one("NetworkPolicy", "raftq"), 17080, {}) for each in (installed, upgraded))


def test_mistyped_number_of_a_named_port_can_be_corrected(deployment: Deployment) -> None:
    objects = running(install(deployment, leaderPorts=["web"]))
    moved = [WEB | {"ports": [PORTS[0] | {"containerPort": 8090}]}]
    assert targets(upgrade(deployment, objects, leaderPorts=["web"], extraContainers=moved)).keys() == {7480, 8090}


@pytest.mark.parametrize("helm", ["helm3"], indirect=True)
def test_helm_3_corrects_the_only_protocol_of_a_port(deployment: Deployment) -> None:
    objects = running(install(deployment, leaderPorts=[8080, 53]))
    upgrade(deployment, objects, leaderPorts=[8080, {"port": 53, "protocol": "UDP"}])


@pytest.mark.parametrize("helm", ["helm3"], indirect=True)
def test_helm_3_changes_the_protocols_of_a_port_only_by_removing_its_number(deployment: Deployment) -> None:
    tcp, both = [8080, 53], [8080, 53, {"port": 53, "protocol": "UDP"}]
    for before, after in ((tcp, both), (both, tcp)):
        objects = running(install(deployment, leaderPorts=before), ready=0)
        assert "Helm 4 with --server-side=true" in rejection(deployment, objects, leaderPorts=after)
        upgrade(deployment, objects, leaderPorts=before[::-1])
        upgrade(deployment, running(upgrade(deployment, objects, leaderPorts=[8080])), leaderPorts=after)


def test_container_that_had_its_own_user_does_not_get_raftqs(deployment: Deployment) -> None:
    before = install(deployment, extraContainers=[WEB | {"securityContext": {"runAsUser": 999}}], **PROXIED)
    assert "runAsUser" not in upgrade(deployment, running(before), leaderPorts=[SITE]).pod()["spec"]["securityContext"]


def test_new_application_does_not_get_the_user_of_a_running_init_container(deployment: Deployment) -> None:
    setup = {"name": "setup", "image": "setup"}
    objects = running(install(deployment, extraContainers=[], extraInitContainers=[setup]))
    assert "runAsUser: 65532" in rejection(deployment, objects, leaderPorts=[SITE], extraInitContainers=[setup])
    pinned = setup | {"securityContext": {"runAsUser": 65532}}
    after = upgrade(deployment, objects, leaderPorts=[SITE], extraInitContainers=[pinned])
    assert "runAsUser" not in after.pod()["spec"]["securityContext"]


def test_renamed_container_keeps_raftqs_user(deployment: Deployment) -> None:
    moved = upgrade(deployment, running(install(deployment, **PROXIED)), leaderPorts=[SITE])
    renamed = upgrade(deployment, running(moved), leaderPorts=[SITE], extraContainers=[WEB | {"name": "site"}])
    assert renamed.pod()["spec"]["securityContext"]["runAsUser"] == 65532


def test_only_the_move_notes_the_addresses_that_it_removes(deployment: Deployment, chart_with_notes: Path) -> None:
    moved = upgrade(deployment, running(install(deployment, **PROXIED)), leaderPorts=[SITE], chart=chart_with_notes)
    assert all(each in moved.notes() for each in ("raftq:80", "raftq-followers:80"))
    assert "raftq:80" not in upgrade(deployment, running(moved), leaderPorts=[SITE], chart=chart_with_notes).notes()


@pytest.mark.parametrize(
    "exposed",
    [{"leaderType": "LoadBalancer"}, {"directType": "LoadBalancer"}, {"leaderSpec": {"externalIPs": ["192.0.2.1"]}}],
    ids=str,
)
def test_removal_does_not_expose_the_agents(deployment: Deployment, exposed: Object) -> None:
    [field] = exposed
    objects = running(install(deployment, leaderPorts=[SITE], service=exposed))
    assert f"service.{field}" in rejection(deployment, objects, extraContainers=[], service=exposed)
    removed = upgrade(deployment, objects, extraContainers=[])
    upgrade(deployment, running(removed), extraContainers=[], service=exposed)


def test_services_reach_the_same_ports_while_the_name_http_changes_its_owner(deployment: Deployment) -> None:
    def values(name: str) -> Object:
        return {
            "extraContainers": [WEB | {"ports": [{"name": name, "containerPort": 8080}]}],
            "leaderPorts": [name, {"port": 80, "targetPort": name, "proxy": False}],
            "service": {"extraPorts": [{"name": "extra", "port": 81, "targetPort": name}]},
        }

    def reached(services: Objects, pods: Objects) -> dict[tuple[str, int], object]:
        declared = [port for each in pods.pod()["spec"]["containers"] for port in each["ports"]]
        numbers = {each["name"]: each["containerPort"] for each in declared}
        assert len(numbers) == len(declared)
        names = [name for kind, name in services.names() if kind == "Service"]
        return {
            (name, port): numbers.get(to, to) for name in names for port, (_, to) in targets(services, name).items()
        }

    before = install(deployment, **values("web"))
    named = upgrade(deployment, running(before), **values("http"))
    assert reached(named, before) == reached(named, named) == reached(before, before)
    renamed = upgrade(deployment, running(named), leaderPorts=[8080])
    assert reached(renamed, named) == reached(renamed, renamed)
