"""The chart's NetworkPolicies never weaken those of the namespace, and an upgrade locks out no client."""

from pathlib import Path
from typing import Any

import pytest

from raftq_k8s.kube.rules.network_policies import Direction, HostPeer, Match, PodPeer, PolicyPort, Restriction
from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.rendered_chart import CHART, Deployment, Object, Objects, Refused, allowed
from tests.support.deploy.reused_values import copy_with_reused_values, release_chart
from tests.support.prerequisites import HISTORY

pytestmark = pytest.mark.slow

MEMBER = {"app.kubernetes.io/name": "raftq", "app.kubernetes.io/instance": "raftq"}
PROXY = {"ports": [{"name": "web-proxy", "port": 8081, "targetPort": 8080}]}
PORTS = {7400, 7480, 7481, 8080, 8081, 9000}
OPEN, CLOSED = {"allowExternal": True}, {"allowExternal": False}
REQUESTED = {"enabled": True}
NODE_PROXIES: Object = {"leaderPorts": [8080], "nodeProxy": {"enabled": True}}
HARDENED: Object = {"files": (CHART / "values-hardened.yaml",), "auth": {"tokenReview": False}}
"""The fake cluster has no ClusterRoles, which tokenReview needs."""
BOTH_HELMS = pytest.mark.parametrize("helm", ["helm3", "helm"], indirect=True)


def policy(name: str, direction: str = "Ingress", **selector: object) -> Object:
    spec = {"podSelector": selector, "policyTypes": [direction]}
    return {"kind": "NetworkPolicy", "metadata": {"name": name, "namespace": "here"}, "spec": spec}


DENY = policy("deny")
UNRELATED = policy("db", matchLabels={"app": "db"})


def running(chart: Objects) -> list[Object]:
    """Return the objects that the chart looks up, as the API server has them after Helm has applied `chart`."""
    owner = {"meta.helm.sh/release-name": "raftq", "meta.helm.sh/release-namespace": "here"}
    found = [each for each in chart if each["kind"] in ("StatefulSet", "DaemonSet", "Service", "NetworkPolicy")]
    for each in found:
        each["metadata"].setdefault("annotations", {}).update(owner)
    return [each | {"status": {"readyReplicas": 3}} if each["kind"] == "StatefulSet" else each for each in found]


def policies_of(chart: Objects) -> dict[str, Object]:
    return {each["metadata"]["name"]: each["spec"] for each in chart if each["kind"] == "NetworkPolicy"}


def bundled(*policies: Object) -> list[Object]:
    """Return the policies as items of extraObjects."""
    return [each | {"apiVersion": "networking.k8s.io/v1"} for each in policies]


def beside(deployment: Deployment, *objects: Object, may_list: bool = True, **values: Any) -> Objects:
    with fake_cluster(*objects, unlistable="" if may_list else "NetworkPolicy") as cluster:
        return deployment.template(cluster=cluster, **values)


def open_ports(chart: Objects, labels: dict[str, str] | None = None) -> set[int]:
    return {port for port in PORTS if allowed(chart.one("NetworkPolicy", "raftq"), port, labels or {})}


@BOTH_HELMS
def test_default_installation_has_no_policy_with_or_without_access_to_the_cluster(deployment: Deployment) -> None:
    assert policies_of(beside(deployment)) == policies_of(deployment.template()) == {}


@pytest.mark.parametrize(
    "values", [{"leaderPorts": [8080]}, NODE_PROXIES, HARDENED], ids=["leaderPorts", "node proxies", "hardened"]
)
def test_features_get_a_policy_only_in_a_closed_namespace(deployment: Deployment, values: Object) -> None:
    assert policies_of(beside(deployment, **values)) == {}
    closed = beside(deployment, DENY, **values)
    assert open_ports(closed) == set()
    assert open_ports(closed, MEMBER) >= {7400, 7480}


@pytest.mark.parametrize("values", [{"networkPolicy": REQUESTED}, {"peers": {"authentication": "none"}}], ids=str)
def test_needed_policy_is_open_unless_the_namespace_has_policies(deployment: Deployment, values: Object) -> None:
    assert open_ports(beside(deployment, **values)) == open_ports(deployment.template(**values)) == PORTS - {7400}
    assert open_ports(beside(deployment, DENY, **values)) == set()


def test_members_are_admitted_if_a_policy_in_extra_objects_isolates_them(deployment: Deployment) -> None:
    before = running(deployment.template())
    values: Object = {"extraObjects": bundled(DENY)}
    for chart in (beside(deployment, **values), beside(deployment, *before, **values), deployment.template(**values)):
        assert (open_ports(chart), open_ports(chart, MEMBER)) == (set(), {7400, 7480})


def test_unrelated_policy_in_extra_objects_does_not_close_pods_that_may_be_running(deployment: Deployment) -> None:
    before = running(deployment.template())
    values: Object = {"extraObjects": bundled(UNRELATED)}
    for chart in (beside(deployment, *before, **values), deployment.template(**values)):
        assert policies_of(chart).keys() == {"db"}


@pytest.mark.parametrize("other", [DENY, UNRELATED], ids=["deny", "unrelated"])
def test_installation_beside_another_policy_admits_only_the_members(deployment: Deployment, other: Object) -> None:
    chart = beside(deployment, other)
    assert open_ports(chart) == set()
    assert open_ports(chart, MEMBER) == {7400, 7480}


def test_proxy_opens_the_application_only_to_the_members(deployment: Deployment, chart_with_notes: Path) -> None:
    chart = beside(deployment, DENY, proxy=PROXY, chart=chart_with_notes)
    assert open_ports(chart) == set()
    assert open_ports(chart, MEMBER) == {7400, 7480, 8080}
    assert all(f"- port {port} " in chart.notes() for port in (7480, 7481, 8081))


def test_policy_of_another_raftq_release_does_not_count(deployment: Deployment) -> None:
    other = deployment.template(release="other", networkPolicy=CLOSED).one("NetworkPolicy")
    assert policies_of(beside(deployment, other)) == {}


@pytest.mark.parametrize("is_open", [True, False])
def test_upgrade_keeps_the_choice_unless_the_user_changes_it(deployment: Deployment, is_open: bool) -> None:
    before = deployment.template(networkPolicy={"allowExternal": is_open})
    assert policies_of(beside(deployment, *running(before), may_list=False)) == policies_of(before)
    changed = beside(deployment, *running(before), networkPolicy={"allowExternal": not is_open})
    assert open_ports(changed) == (set() if is_open else PORTS - {7400})
    assert policies_of(beside(deployment, *running(before), networkPolicy={"enabled": False})) == {}


@pytest.mark.parametrize("deleted", ["", "StatefulSet"])
@pytest.mark.parametrize("values", [{}, NODE_PROXIES], ids=["default", "node proxies"])
def test_upgrade_adds_no_policy_and_needs_no_permission_to_list_them(
    deployment: Deployment, values: Object, deleted: str
) -> None:
    before = [each for each in running(beside(deployment, **values)) if each["kind"] != deleted]
    assert policies_of(beside(deployment, *before, DENY, may_list=False, **values)) == {}


def test_one_value_admits_the_members_after_the_namespace_was_closed(deployment: Deployment) -> None:
    cured = beside(deployment, *running(deployment.template()), DENY, networkPolicy=CLOSED)
    assert (open_ports(cured), open_ports(cured, MEMBER)) == (set(), {7400, 7480})


def test_users_policy_with_the_name_of_the_charts_is_not_replaced(deployment: Deployment) -> None:
    assert policies_of(beside(deployment, *running(deployment.template()), policy("raftq"))) == {}


def test_node_proxies_that_are_added_to_isolated_members_admit_no_client(deployment: Deployment) -> None:
    before = running(deployment.template(leaderPorts=[8080]))
    assert policies_of(beside(deployment, *before, UNRELATED, **NODE_PROXIES)) == {}
    chart = beside(deployment, *before, policy("members", matchLabels=MEMBER), **NODE_PROXIES)
    assert "ingress" not in policies_of(chart)["raftq-node-proxy"]


@HISTORY.mark
@BOTH_HELMS
@pytest.mark.parametrize("chosen", [OPEN, {}], ids=["open", "members only"])
def test_upgrades_and_rollbacks_keep_the_policies_of_the_release(
    deployment: Deployment, tmp_path: Path, chosen: Object
) -> None:
    chart = beside(deployment, DENY, chart=release_chart(), networkPolicy=chosen, **NODE_PROXIES)
    released = policies_of(chart)
    assert released.keys() == {"raftq", "raftq-node-proxy"}
    for step in (CHART, release_chart(), copy_with_reused_values(tmp_path / "reusing"), CHART):
        chart = beside(deployment, *running(chart), DENY, chart=step, **NODE_PROXIES)
        assert policies_of(chart) == released


def test_policy_that_is_added_to_running_pods_neither_admits_nor_excludes_a_client(deployment: Deployment) -> None:
    before = running(deployment.template())
    assert open_ports(beside(deployment, *before, DENY, networkPolicy=REQUESTED)) == set()
    chart = beside(deployment, *before, UNRELATED, policy("out", "Egress"), networkPolicy=REQUESTED)
    assert open_ports(chart) == PORTS - {7400}


def test_user_must_choose_if_only_one_role_of_the_running_pods_is_isolated(deployment: Deployment) -> None:
    before = running(deployment.template())
    leader, followers = (policy(role, matchLabels={"role": role}) for role in ("leader", "follower"))
    with pytest.raises(Refused, match=r"role=leader.*`allowExternal: false` under `networkPolicy`"):
        beside(deployment, *before, leader, networkPolicy=REQUESTED)
    assert open_ports(beside(deployment, *before, leader, networkPolicy=CLOSED)) == set()
    assert open_ports(beside(deployment, *before, leader, followers, networkPolicy=REQUESTED)) == set()
    assert open_ports(beside(deployment, leader)) == set()


@pytest.mark.parametrize("is_on", [True, False])
def test_notes_of_the_narrow_policy_name_the_egress_value_unless_it_is_on(
    deployment: Deployment, chart_with_notes: Path, is_on: bool
) -> None:
    values = {"allowExternal": False, "egress": {"enabled": is_on}}
    notes = deployment.template(chart=chart_with_notes, networkPolicy=values).notes()
    assert ("`enabled: true` under `networkPolicy.egress`" in " ".join(notes.split())) != is_on


def test_user_who_may_not_list_policies_is_told_the_value_with_which_to_install(deployment: Deployment) -> None:
    with pytest.raises(Refused, match=r"networkPolicy\.allowExternal.*networkPolicy\.enabled=false"):
        beside(deployment, may_list=False)
    assert open_ports(beside(deployment, may_list=False, networkPolicy={"allowExternal": True})) == PORTS - {7400}
    assert ("StatefulSet", "raftq") in beside(deployment, may_list=False, networkPolicy={"enabled": False}).names()


def test_notes_name_the_policies_that_restrict_the_agents_egress(
    deployment: Deployment, chart_with_notes: Path
) -> None:
    def expression(name: str, operator: str, *values: str) -> Object:
        term = {"key": "team", "operator": operator, **({"values": values} if values else {})}
        return policy(name, "Egress", matchExpressions=[term])

    policies = [
        policy("hit-all", "Egress"),
        policy("hit-leader", "Egress", matchLabels=MEMBER | {"role": "leader"}),
        expression("hit-in", "In", "pay", "shop"),
        expression("hit-not-in", "NotIn", "pay"),
        expression("hit-exists", "Exists"),
        policy("miss-ingress"),
        policy("miss-labels", "Egress", matchLabels=MEMBER | {"app": "db"}),
        expression("miss-not-in", "NotIn", "shop"),
        expression("miss-absent", "DoesNotExist"),
    ]
    notes = beside(deployment, *policies, chart=chart_with_notes, podLabels={"team": "shop"}).notes()
    assert (notes.count("hit-"), notes.count("miss-")) == (5, 0)
    assert "`enabled: true` under `networkPolicy.egress`" in " ".join(notes.split())
    repaired = beside(deployment, *policies, chart=chart_with_notes, networkPolicy={"egress": {"enabled": True}})
    assert "WARNING" not in repaired.notes()


def listed_ports(chart: Objects) -> list[tuple[int | str, str]]:
    """Return the ports that every client reaches if the network plugin ignores ranges."""
    rules = [rule for rule in chart.one("NetworkPolicy", "raftq")["spec"]["ingress"] if "from" not in rule]
    ports = [each for rule in rules for each in rule["ports"] if "endPort" not in each]
    return [(each["port"], each.get("protocol", "TCP")) for each in ports]


def test_declared_ports_except_the_raft_port_are_open_without_port_ranges(deployment: Deployment) -> None:
    ports = [{"containerPort": each} for each in (8080, 9000, 7400)] + [{"containerPort": 7400, "protocol": "UDP"}]
    sidecar = {"name": "cache", "image": "cache:1", "restartPolicy": "Always", "ports": [{"containerPort": 6379}]}
    extra = [
        {"name": "web", "port": 80, "targetPort": 8080, "protocol": "TCP"},
        {"name": "dns", "port": 53, "protocol": "UDP"},
    ]
    chart = deployment.template(
        extraContainers=[{"name": "web", "image": "web:1", "ports": ports}],
        extraInitContainers=[sidecar],
        service={"extraPorts": extra},
        networkPolicy=OPEN,
    )
    expected = [(53, "UDP"), (7400, "UDP"), *((each, "TCP") for each in (6379, 7480, 8080, 9000))]
    assert sorted(listed_ports(chart)) == sorted(expected)


def egress_rules(deployment: Deployment, **egress: object) -> list[Object]:
    chart = deployment.template(proxy=PROXY, networkPolicy={"enabled": False, "egress": {"enabled": True, **egress}})
    spec = chart.one("NetworkPolicy")["spec"]
    assert (spec["policyTypes"], spec["podSelector"]) == (["Egress"], {"matchLabels": MEMBER})
    return list(spec["egress"])


def test_egress_value_allows_the_members_dns_and_the_api_server(deployment: Deployment) -> None:
    assert egress_rules(deployment) == [
        {"to": [{"podSelector": {"matchLabels": MEMBER}}], "ports": [{"port": 7400}, {"port": 7480}, {"port": 8080}]},
        {"ports": [{"port": 53, "protocol": "UDP"}, {"port": 53}]},
        {"ports": [{"port": 443}, {"port": 6443}, {"port": 8443}]},
    ]


def test_egress_can_be_narrowed_and_extended(deployment: Deployment) -> None:
    own = {"ports": [{"port": 5432}]}
    rules = egress_rules(deployment, apiServerPorts=[16443], apiServerCidrs=["10.0.0.1/32"], extraRules=[own])
    assert rules[2:] == [{"to": [{"ipBlock": {"cidr": "10.0.0.1/32"}}], "ports": [{"port": 16443}]}, own]


def test_empty_list_of_api_server_ports_does_not_allow_every_port(deployment: Deployment) -> None:
    assert egress_rules(deployment, apiServerPorts=[]) == egress_rules(deployment)[:2]


def test_egress_reaches_the_dns_pods_of_openshift(deployment: Deployment) -> None:
    chart = deployment.template(apis=("security.openshift.io/v1",), networkPolicy={"egress": {"enabled": True}})
    dns = chart.one("NetworkPolicy", "raftq-egress")["spec"]["egress"][1]
    assert {"port": 5353, "protocol": "UDP"} in dns["ports"]


ISTIO, LINKERD = "security.istio.io/v1beta1", "policy.linkerd.io/v1alpha1"
NARROW = {"allowExternal": False, "egress": {"enabled": True}}
FOR_ISTIO = {"ingress member 15008", "egress member 15008", "ingress probe 7480", "egress istiod 15012"}
FOR_LINKERD = {"ingress member 4143", "egress member 4143"} | {f"egress linkerd {each}" for each in (8080, 8086, 8090)}


def mesh_connections(chart: Objects) -> set[str]:
    """Return what the policies allow on the meshes' ports, and from the address of the probes in ambient mode."""
    member = PodPeer("here", MEMBER, has_more_labels=False)
    pods = {
        "member": member,
        "stranger": PodPeer("here", {}, has_more_labels=False),
        "istiod": PodPeer("mesh", {"app": "istiod"}, has_more_labels=False),
        "linkerd": PodPeer("mesh", {"linkerd.io/control-plane-component": "identity"}, has_more_labels=False),
    }
    attempts: list[tuple[str, PodPeer | HostPeer, int]] = [("probe", HostPeer("169.254.7.127"), 7480)]
    attempts += [(*each, port) for each in pods.items() for port in (4143, 8080, 8086, 8090, 15008, 15012)]
    policies = [each for each in chart if each["kind"] == "NetworkPolicy"]
    directions: tuple[Direction, ...] = ("ingress", "egress")
    return {
        f"{direction} {name} {port}"
        for direction in directions
        for name, peer, port in attempts
        if Restriction(policies, member, direction).allows(peer, PolicyPort(port)) is Match.YES
    }


@pytest.mark.parametrize(
    ("apis", "meshes", "expected"),
    [
        ((), None, set()),
        ((ISTIO,), None, FOR_ISTIO),
        ((LINKERD,), None, FOR_LINKERD),
        ((ISTIO,), ["linkerd"], FOR_LINKERD),
        ((ISTIO, LINKERD), [], set()),
    ],
)
def test_policies_allow_only_the_installed_or_chosen_meshes(
    deployment: Deployment, apis: tuple[str, ...], meshes: list[str] | None, expected: set[str]
) -> None:
    assert mesh_connections(deployment.template(apis=apis, networkPolicy=NARROW | {"meshes": meshes})) == expected


def test_tunnels_are_open_without_port_ranges(deployment: Deployment) -> None:
    assert sorted(listed_ports(deployment.template(apis=(ISTIO, LINKERD), networkPolicy=OPEN))) == [
        (4143, "TCP"),
        (7480, "TCP"),
        (15008, "TCP"),
    ]
