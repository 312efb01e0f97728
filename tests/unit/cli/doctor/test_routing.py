"""An outage of the leader's application is one error, and an unhealthy follower is a warning."""

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.common.suggestions import KubeContext, select
from raftq_k8s.cli.doctor.cluster import check_members
from raftq_k8s.cli.doctor.endpoints import check_endpoints, read_selecting_services
from raftq_k8s.cli.doctor.routing import check_routing, is_superseded
from raftq_k8s.controllers.handover.decision import StayReason
from raftq_k8s.controllers.routing.bridge_rules import MAX_SERVICES
from raftq_k8s.status.verdict.facts import HealthReport, LabelReport, PortReport, RoutingProblem
from raftq_k8s.status.verdict.problems import describe_replacement, find_routing_problems
from tests.support.cli.cluster_views import cluster, routed
from tests.support.cli.listed_routes import POD_LABELS, ListedRoutes, service
from tests.support.cli.stuck_objects import BACK_OFF, RUNNING, container, diagnosis_of, metadata, pod, seen, terminated

UNREADY = {"pod_ready": False}
FAILING = {"application_healthy": False}
NOT_READY = container(RUNNING, "web")
CRASHING = container(BACK_OFF, "web", last_state=terminated(1))


def problems(endpoints=(), **health):
    return tuple(find_routing_problems("raftq-0", HealthReport(**health), endpoints))


def unready_leader(others=None):
    return cluster(by_member={0: UNREADY, **(others or {})}, routing_problems=problems(**UNREADY))


def diagnosed(application, *numbers):
    """Return what `doctor.release` finds in pods whose agent is ready."""
    return diagnosis_of(seen([pod(each, container(RUNNING, ready=True), application) for each in numbers])).pod_findings


def test_healthy_cluster_has_no_finding():
    assert list(check_routing(cluster(by_member={1: {"pod_ready": True}}), None)) == []


def test_unready_leader_is_one_error_that_names_the_services():
    view = unready_leader()
    [finding] = check_routing(view, [routed("raftq-leader"), routed("shop-web")])
    assert (finding.state, finding.check) == (Severity.ERROR, "routing")
    assert all(each.message in finding.found for each in view.routing_problems)
    assert "shop-web" in finding.found
    assert "describe pod raftq-0" in finding.advice


def test_replaced_cluster_is_one_error_with_the_way_back():
    waiting = {number: {"waiting_for": "kubectl patch"} for number in range(3)}
    view = cluster(
        by_member=waiting, label=LabelReport(labelled_leaders=0), routing_problems=(describe_replacement("new"),)
    )
    [finding] = check_routing(view, [routed("raftq-leader"), routed("shop-web")])
    assert (finding.state, finding.advice) == (Severity.ERROR, "kubectl patch")
    assert {"label", "members"}.isdisjoint(each.check for each in check_members(view, {}))


def test_transfer_is_advised_only_to_a_healthy_follower():
    assert "raftq transfer raftq-2" in next(check_routing(unready_leader({1: UNREADY}), None)).advice
    assert "raftq transfer" not in next(check_routing(unready_leader({1: UNREADY, 2: FAILING}), None)).advice


def test_transfer_is_not_advised_to_a_pod_that_only_kubernetes_reports_as_unready():
    assert "raftq transfer raftq-2" in next(check_routing(unready_leader(), None, diagnosed(CRASHING, 0, 1))).advice


def test_advice_for_a_silent_port_covers_both_ip_families():
    [finding] = check_routing(cluster(ports=PortReport((8080,), (8080,))), None)
    assert ("0.0.0.0" in finding.advice, "::" in finding.advice) == (True, True)


@pytest.mark.parametrize("blocked", [None, *StayReason])
def test_only_the_actual_obstacle_to_a_handover_gets_advice(blocked):
    [finding] = check_routing(cluster(routing_problems=problems(**UNREADY, handover_blocked=blocked)), None)
    assert ("raftq resume" in finding.advice) == (blocked is StayReason.PAUSED)
    assert ("followPodReadiness" in finding.advice) == (blocked is StayReason.DISABLED)


def test_commands_reach_the_cluster_that_was_examined():
    view = cluster(by_member={0: UNREADY, 1: UNREADY}, routing_problems=problems(**UNREADY, handover_blocked="paused"))
    select(KubeContext("shop", "test", "mail"))
    found = check_routing(view, None, diagnosed(NOT_READY, 0, 1))
    assert [line.strip() for each in found for line in each.advice.splitlines() if line.startswith(" ")] == [
        "kubectl --context test --namespace shop describe pod raftq-0",
        "kubectl --context test --namespace shop logs raftq-0 --container web",
        "raftq --context test --namespace shop --release mail transfer raftq-2",
        "raftq --context test --namespace shop --release mail resume",
        "kubectl --context test --namespace shop describe pod raftq-1",
        "kubectl --context test --namespace shop logs raftq-1 --container web",
    ]


def test_failing_health_check_of_the_leader_names_the_tolerance():
    [finding] = check_routing(cluster(routing_problems=problems(["raftq-0"], **FAILING)), None)
    assert (finding.state, "applicationHealthCheckToleranceSeconds" in finding.advice) == (Severity.ERROR, True)


def test_problem_of_a_later_release_is_shown_as_text():
    [finding] = check_routing(cluster(routing_problems=(RoutingProblem("new", "Something new."),)), None)
    assert (finding.state, finding.found, bool(finding.advice)) == (Severity.ERROR, "Something new.", True)


@pytest.mark.parametrize(
    ("fields", "checks"),
    [({}, ["routing"]), ({"leader": None}, []), ({"label": LabelReport(labelled_leaders=0)}, [])],
    ids=["unexplained", "no leader", "no label"],
)
def test_missing_endpoint_is_left_to_the_check_that_knows_its_cause(fields, checks):
    found = check_routing(cluster(routing_problems=problems(), **fields), [routed("web")])
    assert [each.check for each in found] == checks


def test_empty_service_is_found_although_the_agents_see_no_problem():
    assert [(each.state, each.check) for each in check_routing(cluster(), [routed("web")])] == [
        (Severity.ERROR, "endpoints")
    ]


@pytest.mark.parametrize("health", [UNREADY, FAILING])
def test_unhealthy_follower_is_a_warning(health):
    [finding] = check_routing(cluster(by_member={1: health}), None)
    assert (finding.state, finding.check, finding.found.split()[0]) == (Severity.WARNING, "standby", "raftq-1")
    assert finding.found.count("raftq-1") == finding.found.count("raftq-2") == 1


def test_unreachable_follower_is_left_to_the_check_of_the_voters():
    assert list(check_routing(cluster(by_member={1: UNREADY | {"role": "away"}}), None)) == []


def test_unready_container_is_reported_once_with_its_name():
    view, known = unready_leader({1: UNREADY}), diagnosed(NOT_READY, 0, 1)
    assert [is_superseded(each, view) for each in known] == [True]
    routing, standby = check_routing(view, None, known)
    assert "raftq-0 --container web" in routing.advice
    assert "raftq-1 --container web" in standby.advice


def test_crash_is_left_to_the_diagnosis_of_the_release():
    view, known = unready_leader({1: UNREADY}), diagnosed(CRASHING, 0, 1)
    assert [is_superseded(each, view) for each in known] == [False]
    assert [each.check for each in check_routing(view, None, known)] == ["routing"]


def test_diagnosis_stays_if_the_agents_do_not_report_readiness():
    [known] = diagnosed(NOT_READY, 0)
    assert not is_superseded(known, cluster())
    assert list(check_routing(cluster(), [routed("web")], [known])) == []


def direct(*pods):
    return routed("raftq-leader-direct", *pods)._replace(is_direct=True, ports={})


@pytest.mark.parametrize("route", [direct(), direct()._replace(slices=[]), direct("raftq-1"), direct("raftq-0", "db")])
def test_direct_route_that_misses_the_leader_is_an_error(route):
    error, _ = check_routing(cluster(), [routed("web", "raftq-0"), route])
    assert (error.state, "raftq-leader-direct" in error.found) == (Severity.ERROR, True)
    assert "logs raftq-0" in error.advice


@pytest.mark.parametrize(
    "fields", [{"leader": None}, {"label": LabelReport(labelled_leaders=0)}], ids=["no leader", "application starts"]
)
def test_empty_direct_route_is_left_to_the_check_that_knows_its_cause(fields):
    assert list(check_routing(cluster(**fields), [routed("web"), direct()])) == []


def test_routes_are_compared_with_the_holder_of_the_label():
    found = check_routing(cluster(leader=None, label_holder="raftq-1"), [routed("web", "raftq-1"), direct()])
    assert [(each.state, "raftq-1" in each.found) for each in found] == [(Severity.ERROR, True), (Severity.OK, True)]


def test_rejected_write_to_the_bridge_is_a_warning_that_quotes_the_api():
    rejection = "ValidatingAdmissionPolicy 'raftq-endpointslices' denied request"
    (found,) = check_routing(cluster(label=LabelReport(bridge=True, bridge_rejection=rejection)), None)
    assert (found.state, found.check) == (Severity.WARNING, "bridge")
    assert rejection in found.found
    assert "deploy/manifests/admission.yaml" in found.advice


@pytest.mark.parametrize(("count", "bridge", "named"), [(0, True, []), (1, True, ["a-newest"]), (1, False, [])])
async def test_newest_service_beyond_the_pool_of_the_bridge_is_a_warning(count, bridge, named):
    older = [service(f"web-{number}") for number in range(MAX_SERVICES - 1 + count)]
    api = ListedRoutes(services=[service("a-newest", creationTimestamp="2026-02-01T00:00:00Z"), *older])
    services = await read_selecting_services(api, "role", [POD_LABELS])
    found = [
        each for each in check_routing(cluster(label=LabelReport(bridge=bridge)), services) if each.check == "bridge"
    ]
    assert [(each.state, each.found.rpartition(": ")[2]) for each in found] == [(Severity.WARNING, n) for n in named]


@pytest.mark.parametrize(
    ("service_name", "beyond"), [("raftq-leader", [f"web-{MAX_SERVICES - 1}"]), (f"web-{MAX_SERVICES - 1}", [])]
)
async def test_slice_for_the_bridged_ports_leaves_the_bridge_one_service_less(service_name, beyond):
    def filled(number, name):
        labels = {"kubernetes.io/service-name": name}
        return {"metadata": metadata(f"raftq-bridge-{number}-ipv4", labels=labels), "endpoints": [{"addresses": ["a"]}]}

    names = ["raftq-leader", *(f"web-{number}" for number in range(1, MAX_SERVICES))]
    listed = [service(name, creationTimestamp=f"2026-01-{day:02}T00:00:00Z") for day, name in enumerate(names, 1)]
    slices = [filled(0, "raftq-leader"), filled(MAX_SERVICES - 1, service_name)]
    services = await read_selecting_services(ListedRoutes(services=listed, endpointslices=slices), "role", [POD_LABELS])
    assert [each.name for each in services if each.is_beyond_pool] == beyond


@pytest.mark.parametrize(("is_explained", "states"), [(False, [Severity.WARNING]), (True, [])])
async def test_leaders_own_endpoint_does_not_hide_that_kubernetes_has_published_none(is_explained, states):
    labels = {"kubernetes.io/service-name": "raftq-leader", "endpointslice.kubernetes.io/managed-by": "raftq"}
    endpoint = {"addresses": ["a"], "targetRef": {"kind": "Pod", "name": "raftq-0", "uid": "0", "namespace": "n"}}
    own = {"metadata": metadata("raftq-bridge-15-ipv4", labels=labels), "endpoints": [endpoint]}
    listed = ListedRoutes(services=[service("raftq-leader")], endpointslices=[own])
    [found] = await read_selecting_services(listed, "role", [POD_LABELS])
    found = found._replace(ports={"http": "http"})  # the leader's own endpoint lacks the port of the HTTP API
    findings = list(check_endpoints([found], "raftq-0", is_outage_explained=is_explained))
    assert [each.state for each in findings] == states
    assert all("selector" in each.advice for each in findings)
    assert not found.unresolved_ports


def test_route_to_another_cluster_is_not_blamed_on_the_selector():
    seen = cluster(by_member={0: {"other_clusters": {"raftq-2": "91ab"}}, 2: {"role": "away"}})
    assert not list(check_routing(seen, [routed("raftq-leader", "raftq-2")]))
    assert list(check_routing(seen, [routed("raftq-leader", "raftq-1")]))
