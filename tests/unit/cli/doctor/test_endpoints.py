"""The real EndpointSlices are compared with the leader.

An Ingress or HTTPRoute whose backend selects the leader label gets a warning.
"""

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.endpoints import check_endpoints, read_selecting_services, selects_leader
from raftq_k8s.cli.doctor.routing import check_routing
from raftq_k8s.kube.errors import KubeForbidden, KubeNotFound, KubeUnknownPath
from tests.support.cli.cluster_views import cluster, endpoint_slice, routed
from tests.support.cli.listed_routes import DIRECT, POD_LABELS, SELECTOR, ListedRoutes, service
from tests.support.cli.stuck_objects import LABELS, metadata


def check(*services, leader="raftq-0", explained=False):
    return list(check_endpoints(services, leader, is_outage_explained=explained))


def test_services_that_route_to_the_leader_share_one_finding():
    [finding] = check(routed("raftq-leader", "raftq-0"), routed("web", "raftq-0"))
    assert finding.state is Severity.OK
    assert all(name in finding.found for name in ("raftq-leader", "web", "raftq-0"))


@pytest.mark.parametrize(
    ("service", "named"),
    [
        (routed("web"), "web"),
        (routed("web", "raftq-0", ready=False), "web"),
        (routed("web", "raftq-1"), "raftq-1"),
        (routed("web", "raftq-0", "postgres-0"), "postgres-0"),
        (routed("web", "raftq-0")._replace(ports={"web": 8080, "admin": "no-such-port"}), "no-such-port"),
    ],
    ids=["empty", "unready", "former leader", "another workload", "unknown target port"],
)
def test_service_that_misses_the_leader_is_an_error(service, named):
    [finding] = check(service)
    assert (finding.state, finding.check, named in finding.found) == (Severity.ERROR, "endpoints", True)
    assert finding.advice


def test_explained_outage_is_not_repeated():
    assert check(routed("web"), explained=True) == []


def test_endpoint_is_not_judged_without_a_leader():
    assert check(routed("web", "raftq-1"), leader=None, explained=True) == []


def test_missing_service_is_a_warning():
    assert [each.state for each in check()] == [Severity.WARNING]


@pytest.mark.parametrize(
    ("selector", "is_selected"),
    [
        ({"role": "leader"}, True),
        ({"role": "leader", "app.kubernetes.io/instance": "raftq"}, True),
        ({"role": "leader", **LABELS, "tier": "misspelled"}, True),
        ({"role": "leader", **LABELS, "app.kubernetes.io/instance": "mail"}, False),
        ({"role": "leader", "app": "postgres"}, False),
        ({"role": "follower", **LABELS}, False),
        (LABELS, False),
    ],
)
def test_only_selectors_of_this_leader_count(selector, is_selected):
    assert selects_leader(selector, "role", LABELS | {"role": "follower"}) is is_selected


def with_bridge(routes, *pods):
    """Add a slice of the bridge with these pods to a Service."""
    return routes._replace(slices=[*routes.slices, *routed(routes.name, *pods).slices])


@pytest.mark.parametrize(
    ("routes", "state"),
    [
        pytest.param(with_bridge(routed("web", "raftq-0")), Severity.OK, id="settled"),
        pytest.param(with_bridge(routed("web", "raftq-0"), "raftq-0"), Severity.OK, id="leader in both slices"),
        pytest.param(with_bridge(routed("web"), "raftq-0"), Severity.OK, id="only bridged"),
        pytest.param(with_bridge(routed("web")), Severity.ERROR, id="both empty"),
        pytest.param(with_bridge(routed("web", "raftq-0"), "raftq-1"), Severity.ERROR, id="stale address"),
    ],
)
def test_slice_of_the_bridge_counts_as_it_does_for_kube_proxy(routes, state):
    assert [each.state for each in check(routes)] == [state]


@pytest.mark.parametrize(("setting", "names"), [(None, ["raftq-leader-direct"]), ("own", ["own"]), ("", [])])
async def test_direct_route_is_found_by_its_name(setting, names):
    api = ListedRoutes(
        services=[service(name, DIRECT) for name in ("raftq-leader-direct", "mail-leader-direct", "own")]
    )
    found = await read_selecting_services(api, "role", [POD_LABELS], setting)
    assert [(each.name, each.is_direct) for each in found] == [(name, True) for name in names]


@pytest.mark.parametrize(
    ("names", "state", "named"),
    [
        pytest.param(["web"], Severity.OK, "raftq-0", id="same ports"),
        pytest.param(["site"], Severity.ERROR, "site", id="renamed"),
        pytest.param(["web", "added"], Severity.ERROR, "added", id="missing in the slice"),
        pytest.param([], Severity.WARNING, "web", id="only in the slice"),
    ],
)
async def test_ports_of_the_direct_route_are_compared_with_its_slices(names, state, named):
    direct = service("raftq-leader-direct", LABELS | DIRECT)
    direct["spec"]["ports"] = [{"name": name, "targetPort": 8080} for name in names]
    api = ListedRoutes(services=[direct], endpointslices=[endpoint_slice("raftq-leader-direct", "raftq-0")])
    _, finding = check(*await read_selecting_services(api, "role", [POD_LABELS]))
    assert (finding.state, named in finding.found) == (state, True)


def test_direct_route_does_not_hide_that_no_service_selects_the_label():
    found = check(routed("direct", "raftq-0")._replace(is_direct=True))
    assert [each.state for each in found] == [Severity.WARNING, Severity.OK]


async def test_slice_that_the_bridge_left_behind_is_no_service():
    api = ListedRoutes(services=[], endpointslices=[endpoint_slice("raftq-leader")])
    assert await read_selecting_services(api, "role", [POD_LABELS]) == []


NAME, INSTANCE = "app.kubernetes.io/name", "app.kubernetes.io/instance"
OWN_POD = SELECTOR | {"app": "shop"}


class Namespace(ListedRoutes):
    """A Kubernetes API with the Service `web`, the leaderless release `mail`, and the release `idle` without pods."""

    def __init__(self, selector, selected=(), labels=None):
        super().__init__()
        self.lists = {
            "services": [
                {"metadata": metadata("web", labels=labels or {}), "spec": {"selector": selector}},
                {"metadata": metadata("idle-headless"), "spec": {"selector": LABELS | {INSTANCE: "idle"}}},
            ],
            "endpointslices": [endpoint_slice("web", *selected, ready=False)],
            "pods": [
                {"metadata": metadata("pod", labels=each)}
                for each in (OWN_POD, LABELS | {INSTANCE: "mail", "app": "mail"})
            ],
        }


@pytest.mark.parametrize(
    ("key", "value"), [("role", "Leader"), ("role", "master"), (INSTANCE, "raftqq"), (NAME, "web")]
)
async def test_selector_with_one_wrong_value_is_a_warning(key, value):
    services = await read_selecting_services(Namespace(SELECTOR | {key: value}), "role", [OWN_POD])
    [finding] = check(*services)
    assert (finding.state, finding.check) == (Severity.WARNING, "endpoints")
    assert f"{key}={value}" in finding.found
    assert f"{key}={SELECTOR[key]}" in finding.advice


@pytest.mark.parametrize(
    "namespace",
    [
        pytest.param(Namespace(LABELS | {"role": "follower"}), id="followers of a single member"),
        pytest.param(Namespace({"raftq.io/direct": "written-by-the-leader"}), id="direct route"),
        pytest.param(Namespace(LABELS | DIRECT), id="direct route with the pods' labels"),
        pytest.param(Namespace(SELECTOR | {INSTANCE: "mail"}), id="another release"),
        pytest.param(Namespace({"app": "mail", "role": "leader"}), id="podLabels of another release"),
        pytest.param(Namespace(SELECTOR | {INSTANCE: "idle"}), id="release without pods"),
        pytest.param(Namespace({"role": "none"}, labels={"raftq.io/leader-of": "db"}), id="leader Service"),
        pytest.param(Namespace({"role": "master"}, ["redis-0"]), id="selects an unready pod"),
        pytest.param(Namespace({NAME: "web"}), id="no role"),
        pytest.param(Namespace({"tier": "db", "role": "leader"}), id="unknown label"),
        pytest.param(Namespace(SELECTOR | {NAME: "web", "role": "master"}), id="two wrong values"),
        pytest.param(Namespace(None), id="no selector"),
    ],
)
async def test_service_for_other_pods_is_ignored(namespace):
    assert await read_selecting_services(namespace, "role", [OWN_POD]) == []


def front(**spec):
    return [{"metadata": metadata("front"), "spec": spec}]


def ingress(*backends):
    paths = [{"backend": {"service": {"name": name}}} for name in backends]
    return {"ingresses": front(rules=[{"host": "only.example"}, {"http": {"paths": paths}}])}


def http_route(**backend):
    return {"httproutes": front(rules=[{}, {"backendRefs": [{"name": "web", **backend}]}])}


async def warnings(lists, annotations=None):
    services = [
        service("web", annotations=annotations or {}),
        service("all", LABELS),
        service("raftq-leader-direct", DIRECT),
    ]
    found = await read_selecting_services(ListedRoutes(services=services, **lists), "role", [POD_LABELS])
    return [each for each in check_routing(cluster(), found) if each.check == "ingress"]


@pytest.mark.parametrize(
    "lists",
    [
        pytest.param(ingress("all", "web", "web"), id="rules"),
        pytest.param({"ingresses": front(defaultBackend={"service": {"name": "web"}})}, id="default backend"),
        pytest.param(http_route(), id="HTTPRoute"),
        pytest.param(http_route(kind="Service", namespace="shop"), id="HTTPRoute with namespace"),
    ],
)
async def test_backend_that_selects_the_label_is_one_warning(lists):
    [finding] = await warnings(lists)
    assert (finding.state, "front" in finding.found, "web" in finding.found) == (Severity.WARNING, True, True)
    assert "raftq-leader-direct" in finding.advice
    assert "expose.md#use-an-ingress-or-gateway" in finding.advice


@pytest.mark.parametrize(
    "lists",
    [
        pytest.param(ingress("raftq-leader-direct", "all", "missing"), id="other Services"),
        pytest.param({"ingresses": front(defaultBackend={"resource": {"name": "web"}})}, id="resource"),
        pytest.param(http_route(namespace="mail"), id="another namespace"),
        pytest.param(http_route(kind="ServiceImport"), id="another kind"),
    ],
)
async def test_other_backends_get_no_warning(lists):
    assert await warnings(lists) == []


@pytest.mark.parametrize(
    ("annotations", "kinds"),
    [
        ({"traefik.ingress.kubernetes.io/service.nativelb": "true"}, ["HTTPRoute"]),
        ({"traefik.io/service.nativelb": "true"}, ["Ingress"]),
        ({"traefik.io/service.nativelb": "false"}, ["Ingress", "HTTPRoute"]),
    ],
)
async def test_native_load_balancing_ends_the_warning_for_its_kind(annotations, kinds):
    assert [each.found.split()[1] for each in await warnings(ingress("web") | http_route(), annotations)] == kinds


@pytest.mark.parametrize("error", [KubeForbidden, KubeNotFound, KubeUnknownPath])
async def test_kind_that_cannot_be_listed_does_not_hide_the_other(error):
    assert len(await warnings({"ingresses": error("no")} | http_route())) == 1
