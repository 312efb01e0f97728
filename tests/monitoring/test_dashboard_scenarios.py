"""Tests of what the dashboards show in particular situations. promtool evaluates the queries on synthetic series."""

from itertools import combinations
from pathlib import Path

import pytest

from raftq_k8s.status.verdict.condition import Condition
from tests.support.deploy.dashboard_files import (
    DASHBOARDS,
    PLACEHOLDER,
    panel,
    panels,
    state_names,
    target,
    with_variables,
)
from tests.support.deploy.promtool import RELEASE_LABELS, check_situations, with_labels
from tests.support.deploy.target_labels import CHART_LABELS, OVERWRITTEN, of_neighbour, relabelled
from tests.support.prerequisites import PROMETHEUS
from tools.grafana.panels import BAD, GOOD, NEUTRAL

pytestmark = PROMETHEUS.mark

SCRAPES = 40
"""Each situation lasts ten minutes, after which the queries are evaluated."""
OF_RELEASE = 'namespace="raftq",raftq_release="raftq"'
"""The labels of a result that describes the whole Helm release."""
COLLAPSED_ROWS = [each for each in DASHBOARDS["overview"]["panels"] if each.get("collapsed")]


def values(value: float, first: int = 0, last: int = SCRAPES) -> str:
    """Return a series that has `value` from the scrape `first` to the scrape `last`."""
    return " ".join(["_"] * first + [str(value)] * (last - first + 1) + ["stale"])


def agent(ordinal: int, role: str, *, first=0, last=SCRAPES, term=7, members=3, ready=1, **others) -> dict[str, str]:
    """Return the series of one process. `others` has the values of further metrics without labels."""
    labels = f'pod="raftq-{ordinal}",instance="{ordinal}-{first}"'
    plain = {"raftq_is_leader": int(role == "leader"), "raftq_term": term, "raftq_pod_ready": ready}
    condition = Condition.NO_LEADER if role == "candidate" else Condition.HEALTHY
    plain |= {"raftq_leaderless_seconds": int(role == "candidate"), "raftq_condition": condition, **others}
    series = {f"{name}{{{labels}}}": value for name, value in plain.items()}
    if role == "leader":
        series[f'raftq_leader_info{{{labels},leader="raftq-{ordinal}"}}'] = 1
    for each in ("leader", "candidate", "follower"):
        series[f'raftq_role{{{labels},role="{each}"}}'] = int(each == role)
    for each in range(members):
        series[f'raftq_member_info{{{labels},member="raftq-{each}"}}'] = 1
    return {name: values(value, first, last) for name, value in series.items()}


def cluster(*roles: str, **options) -> dict[str, str]:
    return {name: each for ordinal, role in enumerate(roles) for name, each in agent(ordinal, role, **options).items()}


@pytest.fixture
def shows(tmp_path: Path):
    """Check a query without `raftq_cluster`, and with an overwritten `cluster` beside another Helm release."""

    def check(series, query, expected, at="10m"):
        filled = with_variables(query["expr"], time_range="10m", interval="15s", rate_interval="1m")
        neighbour = cluster("follower", "leader", term=99) | voters(9, connected=0) | alert("firing") | RULES
        overwritten = with_labels(series, OVERWRITTEN)
        if "$cluster" in query["expr"]:  # Fleet would show the other Helm release too
            overwritten |= of_neighbour(neighbour, OVERWRITTEN)
        check_situations(tmp_path, {"plain": (series, expected), "overwritten": (overwritten, expected)}, filled, at)

    return check


def as_values(states: dict[str, str], shown_in, column=None) -> dict[str, int]:
    """Replace the texts that a panel shows by the values that it maps to them. If there are several, take the last."""
    by_text = {text: value for value, text in state_names(shown_in, column).items()}
    return {labels: by_text[text] for labels, text in states.items()}


def alert(state: str) -> dict[str, str]:
    return {f'ALERTS{{alertname="RaftqNoLeader",severity="critical",alertstate="{state}"}}': values(1)}


def voters(count: int, *, connected: int) -> dict[str, str]:
    return {'raftq_members{kind="voter"}': values(count), 'raftq_members{kind="connected"}': values(connected)}


def by_pod(*shown):
    return {f'pod="raftq-{ordinal}"': each for ordinal, each in enumerate(shown)}


RULES = {"raftq:alerts:installed{}": values(1)}
ONLY_A_FOLLOWER = agent(0, "follower") | {'raftq_leader_info{pod="raftq-0",instance="0-0",leader="raftq-1"}': values(1)}
THREE = ("leader", "follower", "follower")
FIVE_MEMBERS = cluster(*THREE, "follower", "follower", last=9, members=5)
ROLES = {
    "scale-down from 5 to 3": (FIVE_MEMBERS | cluster(*THREE, first=10), THREE),
    "crash after a scale-down": (
        FIVE_MEMBERS | cluster("leader", "follower", first=10) | agent(2, "follower", first=10, last=20),
        ("leader", "follower", "down"),
    ),
    "member that was never scraped": (cluster("leader", "follower"), ("leader", "follower", "down")),
    "follower that has missed a scale-down": (cluster("leader", "follower") | agent(2, "follower", members=5), THREE),
    "candidate without a quorum": (cluster("candidate"), ("candidate", "down", "down")),
    "all pods gone after a scale-down": (FIVE_MEMBERS | cluster(*THREE, first=10, last=20), ("down",) * 3),
}


@pytest.mark.parametrize("situation", ROLES)
@pytest.mark.parametrize(("title", "column"), [("Pods", "Role"), ("Roles over time", None)])
def test_each_current_member_is_shown_with_its_role(shows, situation, title, column):
    series, roles = ROLES[situation]
    shows(series, target(panel(title), column), as_values(by_pod(*roles), panel(title), column))


def test_removed_members_keep_their_history(shows):
    timeline, (series, _) = panel("Roles over time"), ROLES["scale-down from 5 to 3"]
    shows(series, target(timeline), as_values(by_pod(*THREE, "follower", "follower"), timeline), at="2m")


UNREADY_LEADER = cluster(*THREE, raftq_leader_endpoints=1) | agent(
    0, "leader", ready=0, raftq_leader_endpoints=0, raftq_application_healthy=0, raftq_tolerable_failures=1
)


@pytest.mark.parametrize(
    ("column", "shown"), [("Readiness", ("not ready", "ready", "ready")), ("Application", ("unhealthy",))]
)
def test_unready_leader_is_shown_in_the_table(shows, column, shown):
    shows(UNREADY_LEADER, target(panel("Pods"), column), as_values(by_pod(*shown), panel("Pods"), column))


@pytest.mark.parametrize(
    ("waits_s", "disks", "tolerance"),
    [((0, 3), ("ok", "slow"), 1), ((0, 45), ("ok", "stalled"), 0), ((45, 45), ("stalled", "stalled"), 0)],
)
def test_stalled_disk_is_shown_and_counts_as_a_failure(shows, waits_s, disks, tolerance):
    series = agent(0, "leader", raftq_slow_sync_seconds=waits_s[0], raftq_tolerable_failures=1)
    series |= agent(1, "follower", raftq_slow_sync_seconds=waits_s[1])
    shows(series, target(panel("Pods"), "Disk"), as_values(by_pod(*disks), panel("Pods"), "Disk"))
    shows(series, target(panel("Failure tolerance")), {"": tolerance})
    shows(series, target(panel("Releases", "fleet"), "Tolerance"), {OF_RELEASE: tolerance})


def test_leader_endpoints_are_those_that_the_leader_sees(shows):
    outdated_follower = agent(1, "follower", raftq_leader_endpoints=0)
    shows(UNREADY_LEADER, target(panel("Ready leaders")), {"": 0})
    shows(cluster(*THREE, raftq_leader_endpoints=1) | outdated_follower, target(panel("Ready leaders")), {"": 1})


NO_ENDPOINT = {"raftq_leader_endpoints": 0, "raftq_condition": Condition.NO_LEADER_ENDPOINT}


@pytest.mark.parametrize(
    ("series", "state"),
    [
        (cluster("leader", raftq_leader_endpoints=1), "healthy"),
        (cluster("leader", raftq_condition=Condition.NO_FAILURE_TOLERANCE), "no failure tolerance"),
        (cluster(*THREE) | agent(0, "leader", **NO_ENDPOINT), "no Ready leader"),
        (agent(0, "leader") | agent(1, "follower", **NO_ENDPOINT), "no Ready leader"),
        (cluster("leader", raftq_condition=Condition.DIRECT_ROUTE_BROKEN), "direct route broken"),
        (cluster("candidate", raftq_leader_endpoints=0), "no leader"),
        (cluster(*THREE, last=20) | RULES, "all agents down"),
        (RULES | alert("firing"), "no metrics"),
        (cluster(*THREE) | alert("firing"), "critical alert"),
        (ONLY_A_FOLLOWER, "leader not scraped"),
        (cluster(*THREE) | agent(2, "follower", raftq_condition=Condition.DISK_STALLED), "disk stalled"),
        (cluster(*THREE) | agent(2, "follower", raftq_condition=Condition.NO_KUBERNETES_API), "no Kubernetes API"),
        (cluster(*THREE, "follower") | voters(5, connected=3), "member down"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_fleet_shows_the_state_of_a_release(shows, series, state):
    timeline = panel("Releases over time", "fleet")
    shows(series, target(timeline), as_values({OF_RELEASE: state}, timeline))


def test_leader_is_the_one_with_the_highest_term(shows):
    shows(agent(0, "leader", term=7) | agent(1, "leader", term=8), target(panel("Leader")), {'pod="raftq-1"': 8})


def unmarked(series: dict[str, str]) -> dict[str, str]:
    """Remove the staleness markers, which Prometheus does not write for series that end while it is down."""
    return {name: each.removesuffix(" stale") for name, each in series.items()}


def follows(leader: int, ordinal: int, *, first=0, last=SCRAPES) -> dict[str, str]:
    labels = f'pod="raftq-{ordinal}",instance="{ordinal}-0",leader="raftq-{leader}"'
    return {f"raftq_leader_info{{{labels}}}": values(1, first, last)}


def version(number: str, *, first=0, last=SCRAPES) -> dict[str, str]:
    labels = f'pod="raftq-0",instance="0-{first}"'
    started = {f"process_start_time_seconds{{{labels}}}": values(15 * first, first, last)}
    return started | {f'raftq_build_info{{{labels},version="{number}"}}': values(1, first, last)}


SUCCESSORS = agent(1, "leader", term=8) | agent(2, "follower", term=8)
REPLACED = unmarked(agent(0, "leader", last=37, ready=0, raftq_leader_endpoints=0) | version("1", last=37))
REPLACED |= agent(0, "follower", first=40, term=8, raftq_leader_endpoints=1) | version("2", first=40) | SUCCESSORS
VANISHED = unmarked(agent(0, "leader", last=33, raftq_leaderless_seconds=0, raftq_tolerable_failures=1))


@pytest.mark.parametrize(
    ("title", "column", "shown"),
    [
        ("Leader", None, {'pod="raftq-1"': 8}),
        ("Pods", "Role", by_pod(1, 11, 1)),
        ("Pods", "Readiness", by_pod(1, 1, 1)),
        ("Pods", "Uptime", {'pod="raftq-0",version="2"': 0}),
        ("Agents up", None, {"": 3}),
        ("Ready leaders", None, {"": 1}),
    ],
)
def test_pod_that_was_replaced_while_prometheus_was_down_is_ignored(shows, title, column, shown):
    shows(REPLACED, target(panel(title), column), shown)


@pytest.mark.parametrize(
    ("title", "column", "shown"),
    [
        ("Leader", None, {'pod="no leader"': 0}),
        ("Pods", "Role", by_pod(0, 2, 0)),
        ("Failure tolerance", None, {}),
        ("No Raft leader for", None, {"": 30}),
    ],
)
def test_pod_that_vanished_while_prometheus_was_down_is_ignored(shows, title, column, shown):
    shows(VANISHED | agent(1, "candidate", first=40, raftq_leaderless_seconds=20), target(panel(title), column), shown)


@pytest.mark.parametrize(("title", "column"), [("Releases", "State"), ("Releases over time", None)])
def test_vanished_leader_does_not_hide_an_outage_in_fleet(shows, title, column):
    shown_in = panel(title, "fleet")
    expected = as_values({OF_RELEASE: "no leader"}, shown_in, column)
    shows(VANISHED | agent(1, "candidate"), target(shown_in, column), expected)


def test_follower_names_only_the_leader_of_its_latest_scrape(shows):
    series = agent(2, "follower", term=8) | unmarked(follows(0, 2, last=38))
    shows(series, target(panel("Leader")), {'pod="no leader"': 0})
    shows(series | follows(1, 2, first=40), target(panel("Leader")), {'pod="raftq-1"': 8})


def test_connections_of_a_replaced_proxy_are_not_counted(shows):
    name = 'raftq_proxy_connections{{proxy_cluster="raftq",pod="a",instance="{}"}}'.format
    series = unmarked({name("old"): values(50, last=38), name("new"): values(2, first=40)})
    shows(series, target(panel("Open connections")), {'pod="a"': 2})


@pytest.mark.parametrize(
    ("query", "shown"),
    [
        (target(panel("Agents up")), {"": 3}),
        (target(panel("Leader changes")), {OF_RELEASE: 0}),
        (target(panel("Singleton starts"), "{{election}}"), {}),
        (target(panel("Releases", "fleet"), "Agents up"), {OF_RELEASE: 3}),
        (target(panel("Releases", "fleet"), "Term"), {f'{OF_RELEASE},pod="raftq-0"': 7}),
    ],
    ids=["agents", "leader changes", "events", "agents in Fleet", "leader in Fleet"],
)
def test_series_that_gain_the_label_raftq_cluster_count_once(shows, query, shown):
    series = cluster(*THREE) | follows(0, 1) | {'raftq_election_starts_total{election="a"}': values(5)}
    shows(relabelled(series, SCRAPES), query, shown)


@pytest.mark.parametrize("labels", [RELEASE_LABELS, OVERWRITTEN], ids=["own scrape configuration", "VictoriaMetrics"])
@pytest.mark.parametrize(("title", "dashboard"), [("State", "overview"), ("Releases over time", "fleet")])
def test_rules_and_agents_with_different_labels_are_one_release(shows, labels, title, dashboard):
    series = with_labels(cluster(*THREE), labels) | with_labels(RULES, CHART_LABELS)
    shown_in = panel(title, dashboard)
    shows(series, target(shown_in), as_values({OF_RELEASE: "healthy"}, shown_in))


def test_fleet_tells_releases_apart_whose_label_cluster_is_overwritten(shows):
    series = with_labels(cluster(*THREE), OVERWRITTEN) | of_neighbour(cluster("candidate"), OVERWRITTEN)
    rows, timeline = (
        {OF_RELEASE: "healthy", 'namespace="raftq",raftq_release="other"': "no leader"},
        panel("Releases over time", "fleet"),
    )
    shows(series, target(timeline), as_values(rows, timeline))


@pytest.mark.parametrize("series", [cluster("leader"), RULES], ids=["only agents", "only rules"])
def test_variable_offers_the_release(shows, series):
    *_, variable = DASHBOARDS["overview"]["templating"]["list"]
    shows(series, {"expr": variable["query"].removeprefix("query_result")}, {'raftq_release="raftq"': 1})


def says(ordinal: int, sentence: str, *, state=3, first=0, last=SCRAPES) -> dict[str, str]:
    labels = f'pod="raftq-{ordinal}",instance="{ordinal}-0",text="{sentence}"'
    return {f"raftq_traffic_state{{{labels}}}": values(state, first, last)}


def reports(ordinal: int, role: str, *, leader: int, term: int, labelled: int | None = None, **others):
    """Return the series of an agent on Kubernetes that knows `leader`. By default, that pod has the label."""
    others = {"raftq_leader_endpoints": 1} | others
    series = agent(ordinal, role, term=term, **others) | follows(leader, ordinal)
    series |= says(ordinal, f"Traffic reaches the leader raftq-{leader}")
    for each in range(3):
        name = f'raftq_member_labelled{{pod="raftq-{ordinal}",instance="{ordinal}-0",member="raftq-{each}"}}'
        series[name] = values(int(each == (leader if labelled is None else labelled)))
    return series


def routed(**options) -> dict[str, str]:
    """Return the series of three agents on Kubernetes, of which `raftq-0` leads."""
    agents = (reports(ordinal, role, leader=0, term=7, **options) for ordinal, role in enumerate(THREE))
    return {name: each for series in agents for name, each in series.items()} | voters(3, connected=2)


NO_POD = -1
NOT_YET_SCRAPED = reports(2, "follower", leader=0, term=7)
UNMARKED_REPORTS = unmarked(follows(0, 2, last=38) | says(2, "Traffic reaches the leader raftq-0", last=38))
FIRST_SCRAPE_AFTER_A_FAILOVER = {
    "former leader": reports(0, "follower", leader=2, term=8) | reports(1, "follower", leader=0, term=7),
    "other follower": reports(0, "leader", leader=0, term=7) | reports(1, "follower", leader=2, term=8),
    "new leader": routed() | reports(2, "leader", leader=2, term=8) | UNMARKED_REPORTS,
}
"""`raftq-2` has succeeded `raftq-0`, and Prometheus has scraped only one pod since."""


@pytest.mark.parametrize("scraped", FIRST_SCRAPE_AFTER_A_FAILOVER)
def test_clean_failover_shows_neither_a_gap_nor_two_leaders(shows, scraped):
    series, timeline = NOT_YET_SCRAPED | FIRST_SCRAPE_AFTER_A_FAILOVER[scraped], panel("Roles over time")
    shows(series, target(timeline), as_values(by_pod("follower", "follower", "leader"), timeline))
    shows(series, target(panel("State")), as_values({OF_RELEASE: "healthy"}, panel("State")))
    shows(series, target(panel("Traffic")), verdict("Traffic reaches the leader raftq-2", GOOD))


@pytest.mark.parametrize(
    ("series", "role"),
    [(UNREADY_LEADER, "leader, not ready"), (NOT_YET_SCRAPED | agent(1, "follower"), "leader, not scraped")],
    ids=["not ready", "not scraped"],
)
def test_timeline_marks_a_leader_that_may_not_work(shows, series, role):
    timeline = panel("Roles over time")
    shows(series, target(timeline), as_values(by_pod(role, "follower", "follower"), timeline))


@pytest.mark.parametrize(("elected_at", "endpoints"), [(599.6, 1), (590, 0)], ids=["label moves", "label is stuck"])
def test_scrape_in_the_moment_in_which_the_label_moves_shows_no_outage(shows, elected_at, endpoints):
    new_leader = {"raftq_leader_endpoints": 0, "raftq_last_failover_timestamp_seconds": elected_at}
    series = reports(0, "leader", leader=0, term=7) | NOT_YET_SCRAPED
    series |= reports(1, "leader", leader=1, term=8, labelled=NO_POD, **new_leader)
    shows(series, target(panel("Ready leaders")), {"": endpoints})
    shows(series, target(panel("Pod with role=leader")), {'pod="unknown"': -1} if endpoints else {'pod="no pod"': 0})


def verdict(sentence: str, colour: str) -> dict[str, int]:
    """Return the result for which the panel Traffic shows `sentence` in `colour`."""
    steps = panel("Traffic")["fieldConfig"]["defaults"]["thresholds"]["steps"]
    return {f'text="{sentence}"': {step["color"]: step["value"] for step in steps}[colour]}


def test_traffic_is_unknown_if_no_agent_was_ever_scraped(shows):
    shows(RULES, target(panel("Traffic")), verdict("Traffic is unknown: Prometheus scrapes no agent", NEUTRAL))


@pytest.mark.parametrize(
    ("sentence", "state", "colour"),
    [
        ("Traffic is routed to the leader raftq-0, but nothing listens on its port 8080", 2, NEUTRAL),
        ("The leader raftq-0 is not ready: no pod is ready", 0, BAD),
    ],
    ids=["closed port", "not ready"],
)
def test_followers_do_not_overrule_the_leaders_verdict(shows, sentence, state, colour):
    """Only the leader sees its own ports."""
    others = {name: each for name, each in routed().items() if not name.startswith('raftq_traffic_state{pod="raftq-0"')}
    shows(others | says(0, sentence, state=state), target(panel("Traffic")), verdict(sentence, colour))


def without_endpoint(ordinal: int, role: str, seconds: int) -> dict[str, str]:
    return agent(ordinal, role, raftq_leader_endpoints=0, raftq_no_leader_endpoint_seconds=seconds)


@pytest.mark.parametrize(
    ("series", "shown"),
    [
        (routed() | without_endpoint(1, "follower", 9), {"": 0}),
        (without_endpoint(0, "leader", 15) | without_endpoint(1, "follower", 300), {"": 300}),
        (agent(0, "leader", last=20, raftq_leader_endpoints=1), {}),
    ],
    ids=["a follower's watch lags", "the leader has restarted", "no agent is scraped"],
)
def test_time_without_an_endpoint_is_shown(shows, series, shown):
    shows(series, target(panel("No Ready leader for")), shown)


def test_request_graph_leaves_out_probes_and_polls(shows):
    routes = ("/readyz", "/is-leader", "/metrics", "/v1/members", "/v1/status", "/v1/data/{key}", "/v1/transactions")
    series = {f'raftq_http_requests_total{{route="{route}",code="200"}}': "0+15x40" for route in routes}
    shows(series, target(panel("Requests to the agents' data API")), {'code="200"': 2})


def test_missing_leader_is_shown(shows):
    shows(cluster("candidate"), target(panel("Leader")), {'pod="no leader"': 0})


def test_leader_that_is_not_scraped_is_known_from_its_follower(shows):
    shows(ONLY_A_FOLLOWER, target(panel("Leader")), {'pod="raftq-1"': 7})


def test_label_on_another_pod_than_the_leader_is_marked(shows):
    name = 'raftq_member_labelled{{pod="raftq-0",instance="0-0",member="raftq-{}"}}'.format
    labels = {name(n): values(int(n < 2)) for n in range(3)}
    shows(cluster(*THREE) | labels, target(panel("Pod with role=leader")), by_pod(1, 0))


def test_scrapes_from_before_a_failover_do_not_add_a_second_label(shows):
    series = agent(0, "leader", term=7) | agent(1, "leader", term=8)
    name = 'raftq_member_labelled{{pod="raftq-{0}",instance="{0}-0",member="raftq-{0}"}}'.format
    series |= {name(n): values(1) for n in range(2)}
    shows(series, target(panel("Pod with role=leader")), {'pod="raftq-1"': 1})


def test_time_without_a_leader_survives_restarts(shows):
    series = agent(0, "leader", last=20, raftq_leaderless_seconds=0)
    series |= agent(0, "candidate", first=39, raftq_leaderless_seconds=15)
    shows(series, target(panel("No Raft leader for")), {"": 300})


@pytest.mark.parametrize(("state", "rank"), [("pending", 1), ("firing", 3)])
def test_alert_is_listed_with_its_state(shows, state, rank):
    labels = f'alertname="RaftqNoLeader",alertstate="{state}",text="RaftqNoLeader is {state}"'
    shows(cluster(*THREE) | RULES | alert(state), target(panel("Alerts")), {labels: rank})


@pytest.mark.parametrize(
    ("winner", "other", "late", "took"),
    [(0.5, 0.75, 0, 0.5), (None, 26, 0, 26), (26, 0.5, 0, 0.5), (None, 26, 20, None)],
    ids=["ordinary", "the winner stood still", "the winner was cut off", "the only report is late"],
)
def test_last_election_has_the_duration_that_a_witness_saw(shows, winner, other, late, took):
    at, duration = "raftq_last_failover_timestamp_seconds", "raftq_failover_duration_seconds"
    series = agent(0, "leader", raftq_leader_change_timestamp_seconds=100, **({duration: winner} if winner else {}))
    series |= agent(1, "follower", **{at: 100 + late, duration: other})
    shows(series, target(panel("Last election took")), {"": took} if took else {})


@pytest.mark.parametrize(
    ("reasons", "best"),
    [
        (("transfer", "shutdown", "first"), 1),
        (("silent", "quorum-lost"), 0),
        (("unknown", "first", "quorum-lost"), 2),
        (("first",), 0),
    ],
    ids=str,
)
def test_leader_change_has_the_best_reason_that_any_agent_reported(shows, reasons, best):
    rows = [f'term="7",leader="raftq-0",reason="{reason}"' for reason in reasons]
    series = {f"raftq_leader_change_timestamp_seconds{{{row}}}": values(100 + n, last=20) for n, row in enumerate(rows)}
    shows(series, target(panel("Latest leader changes")), {rows[best]: 500 - best})


def test_fleet_has_one_row_for_a_release_with_two_versions(shows):
    versions = {f'raftq_build_info{{pod="raftq-{n}",instance="{n}-0",version="{n}"}}': values(1) for n in range(2)}
    row = f'{OF_RELEASE},pod="raftq-0",version="0"'
    shows(cluster(*THREE) | versions, target(panel("Releases", "fleet"), "Term"), {row: 7})


@pytest.mark.parametrize(
    ("counter", "events"),
    [("5x39 6", 1), ("_x40 1", 1), ("5x39 2", 2), ("5x9 stale _x29 5", 0)],
    ids=["increase", "new series", "restart", "failed scrapes"],
)
def test_events_are_counted_in_whole_numbers(shows, counter, events):
    series, query = (
        {'raftq_election_starts_total{election="a"}': counter},
        target(panel("Singleton starts"), "{{election}}"),
    )
    shows(series, query, {'election="a"': events} if events else {})


@pytest.mark.parametrize(
    ("dashboard", "title", "query", "metric", "shown"),
    [
        ("overview", "Expired keys", 0, "expired_keys_total", {"": 2}),
        ("overview", "New connections", 0, "proxy_connections_accepted_total", {'pod="a"': 2}),
        ("overview", "Open connections", 0, "proxy_connections", {'pod="a"': 1200}),
        ("overview", "Interrupted connections", 0, "proxy_failures_total", {'reason="b"': 30}),
        ("overview", "Interrupted connections", 1, "proxy_leader_change_closes_total", {"": 30}),
        ("internals", "Certificate expiry", 0, "certificate_expiry_timestamp_seconds", {"": 600}),
        ("internals", "Certificate expiry", 1, "http_certificate_expiry_timestamp_seconds", {"": 600}),
        ("internals", "Hook failures", 0, "application_hooks_total", {'hook="c"': 30}),
        ("internals", "Event loop stalls", 0, "event_loop_stalls_total", {'pod="a"': 30}),
        ("internals", "Elections", 1, "elections_total", {'outcome="failed"': 30}),
    ],
)
def test_panel_shows_a_growing_metric(shows, dashboard, title, query, metric, shown):
    of_proxy = 'proxy_cluster="raftq",' if metric.startswith("proxy_") else ""
    series = {f'raftq_{metric}{{{of_proxy}pod="a",reason="b",hook="c",outcome="failed"}}': "0+30x40"}
    shows(series, panel(title, dashboard)["targets"][query], shown)


def proxy(pod: str, leaderless_scrapes: int = 0, release: str = "raftq") -> dict[str, str]:
    """Return the series of a proxy that has known no leader in its last scrapes."""
    labels = f'{{proxy_cluster="{release}",pod="{pod}"}}'
    known = " ".join(["1"] * (SCRAPES + 1 - leaderless_scrapes) + ["0"] * leaderless_scrapes)
    return {f"raftq_proxy_leader_known{labels}": known, f"up{labels}": values(1)}


MANY_PROXIES = {name: each for n in range(30) for name, each in proxy(f"p{n}").items()}
"""With many more proxies, the query would exceed promtool's fixed limit of samples."""
DOWN_PROXY = {'up{proxy_cluster="raftq",pod="down"}': values(0)}
LEADERLESS_PROXIES = {name: each for n in range(9) for name, each in proxy(f"p{n}", n + 1).items()}


@pytest.mark.parametrize(
    ("series", "worst", "bands"),
    [
        (proxy("a") | proxy("b", 9, release="other") | {'up{pod="raftq-0"}': values(0)}, "forwarding", {}),
        (proxy("a") | DOWN_PROXY, "down or not scraped", {"down": "down or not scraped"}),
        (
            MANY_PROXIES | LEADERLESS_PROXIES | DOWN_PROXY,
            "no leader",
            {"down": "down or not scraped"} | {f"p{n}": "no leader" for n in range(5, 9)},
        ),
    ],
    ids=["healthy", "crashed", "many proxies"],
)
def test_only_the_five_worst_proxies_get_a_band(shows, series, worst, bands):
    timeline = panel("Proxies over time")
    shown = {f'pod="{pod}"': state for pod, state in {"Worst of all": worst, **bands}.items()}
    shows(series, target(timeline), as_values(shown, timeline))


@pytest.mark.parametrize(("role", "shown"), [("candidate", {'election="a"': "no Raft leader"}), ("leader", {})])
def test_band_of_a_singleton_continues_only_during_an_outage(shows, role, shown):
    timeline = panel("Singletons over time")
    series = {f'raftq_election_{each}{{election="a"}}': values(1, last=20) for each in ("held", "waiting")}
    shows(series | cluster(role), target(timeline), as_values(shown, timeline))


def test_leader_changes_are_counted_across_replaced_pods_and_failed_elections(shows):
    series = agent(0, "leader", last=9) | agent(1, "leader", first=10, last=19, term=8)
    series |= agent(2, "candidate", first=20, last=24, term=9) | agent(0, "leader", first=25, term=11)
    shows(series, target(panel("Leader changes")), {OF_RELEASE: 2})


@pytest.mark.parametrize(
    ("fails_at", "recovers_at"), [(12, 13), (22, 23), (11, 35)], ids=["at once", "after 3 minutes", "for 6 minutes"]
)
def test_failed_scrapes_of_a_new_leader_are_not_counted_as_leader_changes(shows, fails_at, recovers_at):
    before = agent(1, "leader", first=10, last=fails_at - 1, term=8)
    after = agent(1, "leader", first=recovers_at, term=8)
    series = unmarked(agent(0, "leader", last=9)) | before | after
    shows(series, target(panel("Leader changes")), {OF_RELEASE: 1})
    shows(series, target(panel("Releases", "fleet"), "Changes"), {OF_RELEASE: 1})


def test_leader_changes_are_counted_after_a_reinstallation_has_lowered_the_term(shows):
    series = agent(0, "leader", last=4) | agent(1, "leader", first=5, last=29, term=1)
    shows(series | agent(2, "leader", first=30, term=2), target(panel("Leader changes")), {OF_RELEASE: 2})


@pytest.mark.parametrize(("next_leader_at", "changes"), [(10, 1), (11, 2)])
def test_leader_is_counted_only_if_it_has_the_highest_term_at_one_step(shows, next_leader_at, changes):
    """The pods are scraped at different times, so the next leader can appear while the last sample is still current."""
    series = agent(0, "leader", last=9) | agent(1, "leader", first=10, last=10, term=8)
    series |= agent(2, "leader", first=next_leader_at, term=9)
    shows(series, target(panel("Leader changes")), {OF_RELEASE: changes})


@pytest.mark.parametrize(
    ("title", "label", "metrics", "states"),
    [
        ("Singletons", "election", ("held", "waiting"), ("running with standby", "no standby", "not running")),
        (
            "Leader Services",
            "leader_service",
            ("led", "spares"),
            ("healthy with standby", "no standby", "no healthy pod"),
        ),
    ],
)
def test_table_has_one_row_for_each_workload_with_its_active_pod(shows, title, label, metrics, states):
    series = {
        f'raftq_{label}_{metric}{{pod="raftq-0",{label}="{name}"}}': values(value)
        for name, counts in {"a": (1, 2), "b": (1, 0), "c": (0, 0)}.items()
        for metric, value in zip(metrics, counts, strict=True)
    }
    for reporter, name in (("raftq-0", "a"), ("raftq-0", "b"), ("former-leader", "a")):
        series[f'raftq_{label}_active_info{{pod="{reporter}",{label}="{name}",active_pod="{name}-1"}}'] = values(1)
    rows = (f'{label}="a",active_pod="a-1"', f'{label}="b",active_pod="b-1"', f'{label}="c"')
    shows(series, target(panel(title)), as_values(dict(zip(rows, states, strict=True)), panel(title), "State"))


@pytest.mark.parametrize(
    "shown_in", [each for row in COLLAPSED_ROWS for each in row["panels"]], ids=lambda p: p["title"]
)
def test_panel_of_an_unused_feature_has_no_series_and_a_text_instead(shows, shown_in):
    no_writes = {f'raftq_commit_seconds_bucket{{pod="raftq-0",le="{le}"}}': values(0) for le in ("1", "+Inf")}
    assert shown_in["fieldConfig"]["defaults"].get("noValue") or target(shown_in, PLACEHOLDER)
    for query in shown_in["targets"]:
        shows(cluster(*THREE) | no_writes, query, {"": -1} if query["legendFormat"] == PLACEHOLDER else {})


@pytest.mark.parametrize(("title", "value"), [("Document limit used", 25), ("Document size", 250), ("Keys", 9)])
def test_document_is_shown_only_if_it_has_contents(shows, title, value):
    empty = {"raftq_document_bytes": 2, "raftq_document_limit_bytes": 1000, "raftq_document_keys": 0}
    filled = empty | {"raftq_document_bytes": 250, "raftq_document_keys": 9}
    with_lagging_follower = cluster("leader", "follower", **filled) | agent(2, "follower", **empty)
    shows(with_lagging_follower, target(panel(title)), {"": value})
    shows(cluster(*THREE, **empty), target(panel(title)), {})


def test_optional_features_are_in_collapsed_rows_whose_panels_do_not_overlap():
    assert [row["title"] for row in COLLAPSED_ROWS] == [
        *("Replicated data", "Proxy", "Singletons", "Leader Services", "Lease releases")
    ]
    for row in COLLAPSED_ROWS:
        assert row["panels"]
        for a, b in combinations([each["gridPos"] for each in (row, *row["panels"])], 2):
            assert any(a[at] + a[size] <= b[at] for at, size in (("x", "w"), ("y", "h")))


@pytest.mark.parametrize("dashboard", DASHBOARDS)
def test_panels_have_unique_ids_and_definitions(dashboard):
    ids = [each["id"] for each in panels(dashboard)]
    assert len(set(ids)) == len(ids)
    assert [each["title"] for each in panels(dashboard) if "?" in each["description"]] == []
