"""The value `leaderPorts` routes an application by the rules of `raftq sidecar`, and brings safe defaults."""

import json
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest

from raftq_k8s.cli.sidecar.filter import SidecarOptions, add_sidecar
from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.own_statefulset import STORE
from tests.support.deploy.rendered_chart import Deployment, Object, Objects, Refused, allowed, parse

PORTS = [
    {"name": "web", "containerPort": 8080},
    {"containerPort": 9080},
    {"name": "syslog", "containerPort": 514, "protocol": "UDP"},
    {"name": "dns", "containerPort": 53, "protocol": "UDP"},
    {"name": "dns-tcp", "containerPort": 53},
    {"name": "high", "containerPort": 17053},
]
WEB = {"name": "web", "image": "web", "ports": PORTS, "readinessProbe": {"httpGet": {"port": "web"}}}
RESTRICTED = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
PROXY = {"ports": [{"name": "web-proxy", "port": 8081, "targetPort": 8080}]}
OWN_USER = {"runAsUser": 65532, "runAsGroup": 65532, "runAsNonRoot": True}


def render(deployment: Deployment, *entries: object, **values: Any) -> Objects:
    return deployment.template(**{"extraContainers": [WEB], "leaderPorts": entries, **values})


def containers(objects: Objects) -> dict[str, Object]:
    return {each["name"]: each for each in objects.pod()["spec"]["containers"]}


def numbers(chart: Objects, service: str) -> list[int]:
    return [each["port"] for each in chart.one("Service", service)["spec"]["ports"]]


def routing(objects: Objects, name: str) -> Object:
    """Return how the application's clients are routed, without the agents' API, which only the chart publishes."""
    declared = {port.get("name"): port for each in containers(objects).values() for port in each.get("ports", ())}
    proxy = containers(objects).get("raftq-proxy", {})
    [setting] = (each["value"] for each in objects.agent()["env"] if each["name"] == "RAFTQ_DIRECT_ROUTE_PORTS")
    found = {
        "forwarded": [each for each in proxy.get("args", ()) if each.startswith(("--listen", "--port"))],
        "proxy": [
            (each["name"], each["containerPort"])
            for each in proxy.get("ports", ())
            if each.get("protocol", "TCP") == "TCP"
        ],
        "hooks": proxy.get("lifecycle"),
        "setting": setting.removeprefix("http=7480,"),
    }
    for suffix in ("leader", "leader-direct"):
        spec = objects.one("Service", f"{name}-{suffix}")["spec"]
        ports = [each for each in spec["ports"] if each["name"] != "http"]
        targets = [declared.get(each["targetPort"], {}).get("containerPort", each["targetPort"]) for each in ports]
        resolved = [each | {"targetPort": target} for each, target in zip(ports, targets, strict=True)]
        found[suffix] = (resolved, spec.get("publishNotReadyAddresses", False))
    found["bridged"] = objects.one("Service", f"{name}-leader-direct")["metadata"].get("annotations")
    return found


@pytest.mark.parametrize("proxy", [True, False])
@pytest.mark.parametrize("chosen", [[8080], [8080, 9080], [1883, 8883], [8080, 514], [514], [53], [6379]], ids=str)
def test_chart_and_filter_route_the_same_ports_alike(deployment: Deployment, chosen: list[int], proxy: bool) -> None:
    store = parse(STORE)
    store.pod()["spec"]["containers"][0]["ports"] = PORTS
    store.one("Service")["spec"]["ports"] = []
    filtered = Objects(add_sidecar(store, SidecarOptions("raftq:1", ports=chosen, proxy=proxy))[0])
    entries = [each if proxy else {"port": each, "proxy": False} for each in chosen]
    assert routing(render(deployment, *entries), "raftq") == routing(filtered, "store")


def test_chart_and_filter_route_other_service_ports_alike(deployment: Deployment) -> None:
    ports = [
        {"name": "site", "port": 80, "targetPort": "web", "appProtocol": "http"},
        {"name": "again", "port": 81, "targetPort": 8080},
        {"port": 82, "targetPort": 9080},
    ]
    store = parse(STORE)
    store.pod()["spec"]["containers"][0]["ports"] = PORTS
    store.one("Service")["spec"]["ports"] = ports
    filtered = Objects(add_sidecar(store, SidecarOptions("raftq:1"))[0])
    assert routing(render(deployment, *ports), "raftq") == routing(filtered, "store")


def test_chart_and_filter_grant_the_same_permissions_for_leader_services(deployment: Deployment) -> None:
    def verbs(role: Object) -> set[tuple[str, str]]:
        rules = (each for each in role["rules"] if "resourceNames" not in each)
        return {(resource, verb) for each in rules for resource in each["resources"] for verb in each["verbs"]}

    chart = deployment.template(leaderServices={"enabled": True})
    [role] = (
        each for each in chart if each["kind"] == "Role" and each["metadata"]["name"].endswith("-leader-services")
    )
    filtered = Objects(add_sidecar(parse(STORE), SidecarOptions("raftq:1", settings={"leader_services": "shop"}))[0])
    assert verbs(filtered.one("Role", "store-raftq")) == verbs(role) | verbs(chart.one("Role", "raftq"))


@pytest.mark.parametrize(
    ("kubernetes", "hook"), [("1.30.0", {"sleep": {"seconds": 92}}), ("1.29.0", {"exec": {"command": ["sleep", "92"]}})]
)
def test_proxy_drains_after_the_handover(deployment: Deployment, kubernetes: str, hook: Object) -> None:
    chart = render(deployment, 8080, drainSeconds=90, kubernetes=kubernetes)
    assert containers(chart)["raftq-proxy"]["lifecycle"] == {"preStop": hook}
    assert chart.pod()["spec"]["terminationGracePeriodSeconds"] > 92 + 1  # the proxy then waits for --close-after


def proxy_numbers(chart: Objects) -> dict[int, int]:
    """Return the proxy's port for each port of the direct route."""
    return {each["port"]: each["targetPort"] for each in chart.one("Service", "raftq-leader-direct")["spec"]["ports"]}


@pytest.mark.parametrize(("low", "high", "first"), [(1883, 8883, 17883), (80, 8080, 17080), (6379, 26379, 17379)])
def test_order_of_the_entries_and_a_higher_port_change_no_number_without_a_cluster(
    deployment: Deployment, low: int, high: int, first: int
) -> None:
    assert proxy_numbers(render(deployment, low)) == {low: first}
    for entries in ([low, high], [high, low]):
        assert proxy_numbers(render(deployment, *entries)) == {low: first, high: first + 1}


def test_higher_port_does_not_take_the_number_to_which_a_lower_one_has_moved(deployment: Deployment) -> None:
    assert proxy_numbers(render(deployment, 8884, 8883, 1883)) == {1883: 17883, 8883: 17884, 8884: 17885}


def test_pinned_number_stays_when_a_lower_port_is_added(deployment: Deployment) -> None:
    pinned = {"ports": [{"name": "raftq-tcp-8883", "port": 17883, "targetPort": 8883}]}
    assert render(deployment, 8883, proxy=pinned) == render(deployment, 8883)
    assert proxy_numbers(render(deployment, 1883, 8883, proxy=pinned)) == {1883: 17884, 8883: 17883}


BRIDGED = {"raftq.io/bridge-ports": "true"}


def direct_annotations(chart: Objects) -> Object | None:
    return chart.one("Service", "raftq-leader-direct")["metadata"].get("annotations")


@pytest.mark.parametrize(
    ("entries", "extra", "is_published"),
    [
        ([8080], [], True),
        ([8080, "syslog"], [], False),
        ([8080, {"port": 9080, "proxy": False}], [], False),
        ([8080], [{"name": "metrics", "port": 9080}], False),
        ([8080], [{"name": "site", "port": 80, "targetPort": "raftq-tcp-8080"}], True),
    ],
)
def test_unready_leader_is_published_only_if_every_port_passes_the_proxy(
    deployment: Deployment, entries: list[object], extra: list[Object], is_published: bool
) -> None:
    chart = render(deployment, *entries, service={"extraPorts": extra})
    assert chart.one("Service", "raftq-leader")["spec"]["publishNotReadyAddresses"] is is_published
    assert direct_annotations(chart) == (BRIDGED if is_published else None)
    for each in chart:
        kubernetes_validate.validate(each, "1.30", strict=True)


@pytest.mark.parametrize(
    ("values", "annotations"),
    [
        ({"bridge": {"enabled": False}}, None),
        ({"service": {"directAnnotations": {"team": "a"}}}, BRIDGED | {"team": "a"}),
        ({"service": {"directAnnotations": {"raftq.io/bridge-ports": "false"}}}, {"raftq.io/bridge-ports": "false"}),
    ],
)
def test_bridged_ports_need_the_bridge_and_leave_the_users_annotations(
    deployment: Deployment, values: Object, annotations: Object | None
) -> None:
    assert direct_annotations(render(deployment, 8080, **values)) == annotations


@pytest.mark.parametrize(
    "entries",
    [["8080"], [" web "], [8080, "web", ""], [{"port": "8080", "protocol": "tcp"}], [{"port": "web", "proxy": True}]],
    ids=str,
)
def test_entries_are_accepted_as_people_type_them(deployment: Deployment, entries: list[object]) -> None:
    assert render(deployment, *entries) == render(deployment, 8080)


@pytest.mark.parametrize("entry", [8080, "8080", "web"])
def test_single_port_needs_no_list(deployment: Deployment, entry: object) -> None:
    assert render(deployment, leaderPorts=entry) == render(deployment, 8080)


def test_port_named_http_leaves_that_name_in_the_service_to_the_agent(deployment: Deployment) -> None:
    chart = render(deployment, "http", extraContainers=[WEB | {"ports": [PORTS[0] | {"name": "http"}]}])
    ports = chart.one("Service", "raftq-leader")["spec"]["ports"]
    assert {each["name"]: each["targetPort"] for each in ports} == {"http": 7480, "tcp-8080": "raftq-tcp-8080"}


@pytest.mark.parametrize("entries", [None, "", [], [""]])
def test_empty_list_changes_nothing(deployment: Deployment, entries: object) -> None:
    assert render(deployment, leaderPorts=entries) == deployment.template(extraContainers=[WEB])


@pytest.mark.parametrize(
    "entry",
    [
        *("wbe", "web-proxy", 0, -1, 70000, 80.5, "80:8080", "53/udp", None, True, [80], {}),
        *(7400, 7480, 7481, 8081, 9090),
        {"port": 7480, "targetPort": 8080},
        {"port": 9080, "targetPort": 8080},
        {"port": "web", "targetPort": 8080},
        {"port": 80, "targetPort": 70000},
        {"port": 80, "target": 8080},
        {"port": 80, "protocol": "http"},
        {"port": "web", "protocol": "UDP"},
        {"port": 80, "proxy": "no"},
        {"port": 80, "appProtocol": "not valid!"},
        {"port": "syslog", "proxy": True},
        *({"port": 80, "name": name} for name in ("http", "metrics", "Web")),
    ],
    ids=str,
)
def test_bad_entry_is_named(deployment: Deployment, entry: object) -> None:
    with pytest.raises(Refused) as refused:
        render(deployment, 9080, entry, proxy=PROXY, service={"extraPorts": [{"name": "metrics", "port": 9090}]})
    assert refused.value.chart_message.startswith("leaderPorts: ")
    assert f" {json.dumps(entry, separators=(',', ':'), sort_keys=True)} " in refused.value.chart_message


def test_port_of_the_proxy_can_be_chosen(deployment: Deployment) -> None:
    found = routing(render(deployment, 8080, 9080, proxy=PROXY), "raftq")
    assert found["forwarded"] == ["--listen=:8081", "--port=8080", "--listen=:17080", "--port=9080"]


@pytest.mark.parametrize(
    ("service", "leader", "direct"),
    [
        ({}, [7480, 8080], [8080]),
        ({"directHttpApi": True}, [7480, 8080], [7480, 8080]),
        ({"directHttpApi": True, "leaderType": "NodePort", "directType": "LoadBalancer"}, [8080], [8080]),
    ],
)
def test_exposed_route_has_no_port_of_the_agents(
    deployment: Deployment, service: Object, leader: list[int], direct: list[int]
) -> None:
    chart = render(deployment, 8080, service=service, tests=True)
    assert (numbers(chart, "raftq-leader"), numbers(chart, "raftq-leader-direct")) == (leader, direct)
    assert numbers(chart, "raftq") == [7480]
    script = chart.one("Pod")["spec"]["containers"][0]["command"][-1]
    assert ('//raftq-leader:7480"' if 7480 in leader else '//raftq:7480"') in script


def test_followers_service_never_leads_to_the_proxy(deployment: Deployment) -> None:
    extra = [
        {"name": "by-name", "port": 80, "targetPort": "web-proxy"},
        {"name": "by-number", "port": 8081},
        {"name": "reads", "port": 81, "targetPort": "web"},
    ]
    chart = render(deployment, 8080, proxy=PROXY, service={"extraPorts": extra})
    assert numbers(chart, "raftq-followers") == [7480, 81]


def test_only_raftqs_containers_get_raftqs_user(deployment: Deployment) -> None:
    chart = render(deployment, 8080)
    shared = chart.pod()["spec"]["securityContext"]
    assert shared.keys() == {"fsGroup", "fsGroupChangePolicy", "seccompProfile"}
    assert "securityContext" not in containers(chart)["web"]
    for name in ("agent", "raftq-proxy"):
        assert containers(chart)[name]["securityContext"].items() >= OWN_USER.items()


@pytest.mark.parametrize(
    ("given", "added"), [({}, {"runAsNonRoot": True}), ({"runAsUser": 0}, {}), ({"runAsNonRoot": False}, {})]
)
def test_restricted_container_stays_restricted(
    deployment: Deployment, chart_with_notes: Path, given: Object, added: Object
) -> None:
    web = WEB | {"securityContext": RESTRICTED | given}
    setup = {"name": "setup", "image": "web", "securityContext": RESTRICTED | given}
    chart = render(deployment, 8080, extraContainers=[web], extraInitContainers=[setup], chart=chart_with_notes)
    assert ("runAsNonRoot" in chart.notes()) == bool(added)
    for each in (containers(chart)["web"], *chart.pod()["spec"]["initContainers"]):
        assert each["securityContext"] == RESTRICTED | given | added


def test_chosen_user_applies_to_the_whole_pod(deployment: Deployment) -> None:
    chart = render(deployment, 8080, podSecurityContext={"runAsUser": 1000})
    assert chart.pod()["spec"]["securityContext"].items() >= (OWN_USER | {"runAsUser": 1000}).items()


def test_openshift_assigns_all_users(deployment: Deployment) -> None:
    assert "65532" not in json.dumps(render(deployment, 8080, apis=("security.openshift.io/v1",)).pod())


@pytest.mark.slow
@pytest.mark.parametrize("has_policy", [False, True])
def test_policy_closes_the_raft_port_and_opens_nothing_that_is_closed(
    deployment: Deployment, chart_with_notes: Path, has_policy: bool
) -> None:
    deny = {"kind": "NetworkPolicy", "metadata": {"name": "deny"}, "spec": {"policyTypes": ["Ingress"]}}
    with fake_cluster(*[deny] * has_policy) as cluster:
        chart = render(deployment, 8080, cluster=cluster, chart=chart_with_notes, networkPolicy={"enabled": True})
    policy = chart.one("NetworkPolicy")
    assert (allowed(policy, 7400, {}), allowed(policy, 17080, {})) == (False, not has_policy)
    assert all(allowed(policy, port, chart.pod()["metadata"]["labels"]) for port in (7400, 7480, 8080))
    assert "17080" in chart.notes()


@pytest.mark.parametrize(
    ("values", "has_policy"),
    [
        ({}, False),
        ({"networkPolicy": {"enabled": True}}, True),
        ({"networkPolicy": {"allowExternal": False}}, True),
        ({"peers": {"authentication": "none"}}, True),
    ],
)
def test_chart_that_cannot_see_the_users_policies_creates_none_by_default(
    deployment: Deployment, chart_with_notes: Path, values: Object, has_policy: bool
) -> None:
    chart = render(deployment, 8080, chart=chart_with_notes, **values)
    assert (("NetworkPolicy", "raftq") in chart.names()) == has_policy
    assert "17080" in chart.notes()


UNPROBED = {"name": "web", "image": "web", "ports": PORTS}
EXPORTER = {"name": "exporter", "image": "exporter"}


@pytest.mark.parametrize(
    ("application", "values", "is_warned"),
    [
        ([UNPROBED], {"leaderPorts": ["web"]}, True),
        ([UNPROBED], {"proxy": PROXY}, True),
        ([UNPROBED], {"service": {"extraPorts": [{"name": "web", "port": 80, "targetPort": "web"}]}}, True),
        ([UNPROBED, EXPORTER | {"readinessProbe": WEB["readinessProbe"]}], {"leaderPorts": [8080]}, True),
        ([EXPORTER], {"leaderPorts": [6379]}, True),
        ([WEB, EXPORTER], {"leaderPorts": [8080]}, False),
        ([WEB, EXPORTER], {"leaderPorts": [6379]}, False),
        ([UNPROBED], {}, False),
        ([UNPROBED], {"leaderPorts": [8080], "followPodReadiness": False}, False),
        ([UNPROBED], {"leaderPorts": [8080], "applicationHealthCheck": "localhost:8080"}, False),
    ],
)
def test_routed_container_without_a_probe_gets_a_warning(
    deployment: Deployment, chart_with_notes: Path, application: list[Object], values: Object, is_warned: bool
) -> None:
    notes = deployment.template(chart=chart_with_notes, extraContainers=application, **values).notes()
    assert ("readinessProbe" in notes) == is_warned


def test_notes_give_the_leader_service_and_warn_only_of_a_probable_typo(
    deployment: Deployment, chart_with_notes: Path
) -> None:
    notes = render(deployment, 8080, chart=chart_with_notes).notes()
    assert "raftq-leader.here:8080" in notes
    assert "WARNING" not in notes
    assert render(deployment, 8008, chart=chart_with_notes).notes().count("WARNING") == 1
    portless = {key: value for key, value in WEB.items() if key != "ports"}
    assert "WARNING" not in render(deployment, 8008, chart=chart_with_notes, extraContainers=[portless]).notes()


def test_notes_warn_that_service_type_exposes_the_agents(deployment: Deployment, chart_with_notes: Path) -> None:
    notes = render(deployment, 8080, chart=chart_with_notes, service={"type": "NodePort"}).notes()
    assert "`leaderType: NodePort` under `service`" in " ".join(notes.split())
