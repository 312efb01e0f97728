"""One table of situations, on which `raftq status`, the web UI, `raftq doctor`, the Overview and the alerts agree.

Each display gets its input as in production: from the agents' HTTP API, or from the metrics that they export. Only
`raftq doctor` can see whether the Service has `publishNotReadyAddresses`, so the sentences must be true for both kinds.
"""

import json
import re
from collections.abc import Mapping
from typing import NamedTuple
from unittest.mock import AsyncMock

import msgspec
import pytest
from aiohttp import ClientSession

from raftq_k8s.api import cluster, member_client, ui
from raftq_k8s.cli import status
from raftq_k8s.cli.common.agent_queries import fetch_cluster
from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.common.output import as_text, format_seconds
from raftq_k8s.cli.doctor import command as doctor
from raftq_k8s.client import Client
from raftq_k8s.status.routing import DirectRouteReport, PortReport
from raftq_k8s.status.verdict.condition import TRAFFIC_VALUES
from raftq_k8s.status.verdict.traffic import REACHES_NO_LEADER, TrafficState, TrafficVerdict, judge_traffic
from tests.support.api.staged_cluster import DIRECT, PODS, A, B, C, Stage, staged
from tests.support.deploy.dashboard_files import DASHBOARDS, panel, queries, state_names, target, with_variables
from tests.support.deploy.prometheus_server import rule_groups
from tests.support.deploy.promtool import check_queries, with_labels
from tests.support.deploy.target_labels import CHART_LABELS
from tests.support.deploy.victoria_metrics import victoria_metrics
from tests.support.prerequisites import PROMETHEUS, VICTORIA_METRICS
from tests.support.timeouts import CONDITION_S

OK, IMPAIRED, DOWN, UNKNOWN = TrafficState.OK, TrafficState.IMPAIRED, TrafficState.DOWN, TrafficState.UNKNOWN


class Situation(NamedTuple):
    stage: Stage
    traffic: TrafficState
    """The verdict of all displays."""
    state: str
    """The panel State of the Overview."""
    pages: tuple[str, ...] = ()
    """The critical alerts that fire, without the prefix `Raftq`."""
    exceptions: Mapping[str, TrafficState] = {}
    """The verdicts of the displays that cannot know the truth. `status` stands for the web UI too."""

    def verdict_of(self, display: str) -> TrafficState:
        return self.exceptions.get(display, self.traffic)


def direct(endpoints: int = 1, **faults) -> DirectRouteReport:
    return DirectRouteReport(DIRECT, endpoints, **faults)


NO_ENDPOINT, BROKEN_ROUTE = "no Ready leader", "direct route broken"
QUORUM_ALERTS = ("NoLeader", "QuorumLost")
FAILED_OVER = Stage(leader=B, labelled=(B,), cut_off=A)
SITUATIONS = {
    "healthy": Situation(Stage(), OK, "healthy"),
    "no direct route": Situation(Stage(direct=None), OK, "healthy"),
    "unready follower": Situation(Stage(unready=(C,)), OK, "healthy"),
    "follower is down": Situation(Stage(running=(A, B), unready=(C,)), OK, "no failure tolerance"),
    # The label
    "no label": Situation(Stage(labelled=()), DOWN, NO_ENDPOINT, ("LabelledLeadersNotOne",)),
    "two labels": Situation(Stage(labelled=(A, C)), IMPAIRED, "critical alert", ("LabelledLeadersNotOne",)),
    "label on a follower": Situation(Stage(labelled=(C,)), IMPAIRED, "label misplaced"),
    "no pod is ready": Situation(Stage(unready=PODS, blocked="no-successor"), DOWN, NO_ENDPOINT, ("NoLeaderEndpoint",)),
    # Only `raftq doctor` reads the user's Services.
    "wrong selector": Situation(Stage(has_wrong_selector=True), DOWN, "healthy", (), {"status": OK, "overview": OK}),
    # The direct route
    "direct route is empty": Situation(Stage(direct=direct(0)), DOWN, BROKEN_ROUTE, ("DirectRouteEmpty",)),
    "direct route has no usable port": Situation(
        Stage(direct=direct(0, missing_ports=(80,))), DOWN, BROKEN_ROUTE, ("DirectRouteEmpty",)
    ),
    # This is normal while a rollout adds a port, so it does not page.
    "direct route lacks one port": Situation(Stage(direct=direct(missing_ports=(90,))), DOWN, "direct port missing"),
    "direct route has a follower's address": Situation(
        Stage(direct=direct(other_pods=(C,))), DOWN, BROKEN_ROUTE, ("DirectRouteEmpty",)
    ),
    "direct Service is deleted": Situation(
        Stage(direct=direct(service_deleted=True)), DOWN, BROKEN_ROUTE, ("DirectRouteEmpty",)
    ),
    "both routes are empty": Situation(
        Stage(labelled=(), direct=direct(0)), DOWN, NO_ENDPOINT, ("LabelledLeadersNotOne",)
    ),
    # The proxy and the application
    "leader's proxy has crashed": Situation(
        Stage(unready=(A,), blocked="paused"), DOWN, NO_ENDPOINT, ("NoLeaderEndpoint",)
    ),
    # Only Prometheus reads the proxies' counters. The routes themselves reach the leader.
    "proxy drops clients": Situation(Stage(proxy_drops_clients=True), OK, "critical alert", ("ProxyDroppingClients",)),
    "proxy cannot follow the agents": Situation(Stage(proxy_without_leader=True), DOWN, "proxy has no leader"),
    "application has closed a port": Situation(
        Stage(closed_port=8080, blocked="no-successor"), IMPAIRED, "leader unhealthy"
    ),
    # The port may be optional, and a mesh may forward to localhost, so these are no outages.
    "nothing listens on a port": Situation(Stage(ports=PortReport((8080,))), UNKNOWN, "healthy"),
    "application listens on localhost": Situation(Stage(ports=PortReport((8080,), (8080,))), UNKNOWN, "healthy"),
    # An upgrade without the post-renderer, which also deletes the agents' Role. Then the rollout removes the agents.
    "leader Services are deleted": Situation(
        Stage(has_lost_post_renderer=True, without_api=PODS),
        DOWN,
        "no Kubernetes API",
        exceptions={"status": UNKNOWN, "overview": UNKNOWN},
    ),
    "agents are removed": Situation(
        Stage(has_lost_post_renderer=True, running=(), labelled=()), DOWN, "all agents down", ("NoLeader",)
    ),
    # The cluster
    "election": Situation(Stage(leader=None, labelled=()), DOWN, "no leader", ("NoLeader",)),
    "leader's node is lost": Situation(Stage(running=(B, C), leader=None), IMPAIRED, "no leader", ("NoLeader",)),
    "no quorum": Situation(Stage(running=(B,), leader=None, labelled=()), DOWN, "quorum lost", QUORUM_ALERTS),
    "held label": Situation(Stage(running=(B,), leader=None, labelled=(B,)), IMPAIRED, "quorum lost", QUORUM_ALERTS),
    "former leader is cut off": Situation(FAILED_OVER, OK, "no failure tolerance"),
    "cut-off leader is asked": Situation(
        FAILED_OVER._replace(asked=A), OK, "no failure tolerance", (), {"status": UNKNOWN, "doctor": UNKNOWN}
    ),
    "all volumes are empty": Situation(
        Stage(has_cluster=False, leader=None, labelled=()), DOWN, "no leader", ("NoLeader",)
    ),
    "all agents are down": Situation(Stage(running=(), unready=PODS), DOWN, "all agents down", ("NoLeader",)),
    "leader has lost the API": Situation(Stage(without_api=(A,)), OK, "no Kubernetes API"),
    "all agents have lost the API": Situation(
        Stage(without_api=PODS), OK, "no Kubernetes API", (), {"status": UNKNOWN, "overview": UNKNOWN}
    ),
    # Outside Kubernetes
    "outside": Situation(Stage(is_on_kubernetes=False), TrafficState.UNLABELLED, "healthy"),
    "outside, unhealthy": Situation(Stage(is_on_kubernetes=False, closed_port=8080), IMPAIRED, "leader unhealthy"),
    "outside, election": Situation(Stage(is_on_kubernetes=False, leader=None), DOWN, "no leader", ("NoLeader",)),
}

# ------------------------------------------------------------------------------------------ status, web UI and doctor


@pytest.fixture(autouse=True)
def patient_displays(monkeypatch):
    """A display judges without a member that answers late, as any member may on a busy machine."""
    for module, name in [(cluster, "ROUND_S"), (member_client, "ANSWER_TIMEOUT_S"), (doctor, "HTTP_TIMEOUT_S")]:
        monkeypatch.setattr(module, name, CONDITION_S)


async def read_status(address: str) -> TrafficVerdict:
    """Return the verdict with which the output of `raftq status` begins."""
    async with Client(f"http://{address}") as client:
        view = await fetch_cluster(client)
    verdict = judge_traffic(view)
    assert as_text(status.draw(view)).strip().startswith(verdict.headline)
    return verdict


async def get(address: str, path: str) -> str:
    async with ClientSession() as http, http.get(f"http://{address}{path}") as response:
        return await response.text()


def assert_is_true_for_clients(verdict: TrafficVerdict, stage: Stage) -> None:
    """Compare the first line with what a client of `raftq-leader` sees."""
    is_routed = stage.leader in stage.running and stage.leader in stage.targets and not stage.has_lost_post_renderer
    if is_routed and not stage.ports.silent and not stage.proxy_without_leader:
        assert verdict.headline != REACHES_NO_LEADER
        assert "raftq-leader" not in verdict.headline.replace(",", "").split()
    else:
        assert not verdict.headline.startswith("Traffic reaches the leader")
    assert all(str(port) in verdict.headline for port in stage.ports.silent)


@pytest.fixture
def examine(monkeypatch):
    async def run(stage: Stage, addresses: Mapping[str, str]) -> doctor.Examination:
        monkeypatch.setattr(doctor, "diagnose_release", AsyncMock(return_value=stage.diagnosis()))
        monkeypatch.setattr(doctor, "_read_routes", AsyncMock(return_value=stage.services()))
        if not stage.running:  # a real request would be retried until its timeout
            monkeypatch.setattr(doctor, "fetch_view", AsyncMock(return_value=Finding.error("cluster", "silent", "")))
        return await doctor.examine([f"http://{addresses.get(stage.asked, '127.0.0.1')}"], None, ())

    return run


@pytest.mark.parametrize("publishes_unready", [True, False], ids=["leaderPorts", "plain Service"])
@pytest.mark.parametrize("name", SITUATIONS)
async def test_status_web_ui_and_doctor_give_the_verdict(name, publishes_unready, examine, snapshot):
    situation = SITUATIONS[name]
    stage = situation.stage._replace(publishes_unready=publishes_unready)
    async with staged(stage) as addresses:
        result = await examine(stage, addresses)
        verdicts = {"doctor": result.verdict}
        if stage.running:
            verdicts["status"] = await read_status(addresses[stage.asked])
            event = await get(addresses[stage.asked], "/ui/events?once=1")
            on_page = msgspec.convert(json.loads(event.partition("data: ")[2])["traffic"], TrafficVerdict)
            assert on_page == verdicts["status"]
    assert {each: verdicts[each].state for each in verdicts} == {each: situation.verdict_of(each) for each in verdicts}
    assert situation.traffic not in (DOWN, IMPAIRED) or any(each.state is Severity.ERROR for each in result.findings)
    for verdict in verdicts.values():
        assert_is_true_for_clients(verdict, stage)
    if "status" in verdicts and "status" not in situation.exceptions:
        assert verdicts["doctor"] == verdicts["status"]
    snapshot("\n".join(f"{display}: {each.sentence(format_seconds)}" for display, each in verdicts.items()))


@pytest.mark.parametrize("name", ["direct route is empty", "all volumes are empty"])
async def test_doctor_without_access_to_kubernetes_relies_on_the_agents(name, examine):
    stage = SITUATIONS[name].stage
    async with staged(stage) as addresses:
        result = await examine(stage._replace(is_on_kubernetes=False), addresses)
    assert result.verdict.state is DOWN
    assert [each.state for each in result.findings].count(Severity.ERROR) == 1


@pytest.mark.parametrize(
    ("ports", "found"),
    [
        (PortReport(), []),
        (PortReport((8080, 9090), (9090,)), [Severity.WARNING]),
        (PortReport(is_available=False), [Severity.SKIPPED]),
    ],
)
async def test_doctor_warns_of_silent_ports_and_notes_an_unavailable_check(ports, found, examine):
    async with staged(Stage(ports=ports)) as addresses:
        result = await examine(Stage(), addresses)
    findings = [each for each in result.findings if each.check == "ports"]
    assert [each.state for each in findings] == found
    assert all(str(port) in findings[0].found for port in ports.silent)


async def test_doctor_reports_a_broken_direct_route_once(examine):
    stage = SITUATIONS["direct route is empty"].stage
    async with staged(stage) as addresses:
        result = await examine(stage, addresses)
    assert [each.check for each in result.findings if each.state is Severity.ERROR] == ["endpoints"]


async def test_first_verdict_of_the_web_ui_waits_for_the_leader_like_status(monkeypatch):
    monkeypatch.setattr(ui, "ROUND_S", 0.0)
    async with staged(SITUATIONS["direct route is empty"].stage) as addresses:
        event = await get(addresses[B], "/ui/events?once=1")
    assert json.loads(event.partition("data: ")[2])["traffic"]["state"] == DOWN


async def test_cut_off_leader_does_not_name_itself_as_the_endpoint():
    async with staged(FAILED_OVER) as addresses:
        view = json.loads(await get(addresses[A], "/v1/cluster"))
        metrics = await get(addresses[A], "/metrics")
    assert (view["leader_endpoints"], view["label_holder"]) == (None, None)
    assert re.findall(r"(?m)^raftq_traffic_state.* (\d)", metrics) == [str(TRAFFIC_VALUES[UNKNOWN])]


# ------------------------------------------------------------------------------------------------ Overview and alerts

SCRAPES = 32
NOW_S = 15 * SCRAPES
"""Each situation lasts eight minutes, which is long enough for every critical alert about the routes."""
CRITICAL = [each for each in rule_groups()[0]["rules"] if each["labels"]["severity"] == "critical"]


async def scrape(stage: Stage) -> dict[str, str]:
    """Return the series that Prometheus records. If no agent runs, all three ran for the first minute."""
    scrapes = SCRAPES if stage.running else 4
    series = {}
    async with staged(stage if stage.running else Stage()) as addresses:
        for pod, address in addresses.items():
            samples = re.findall(r"(?m)^(raftq_\w+)(?:\{(.*)\})? (\S+)$", await get(address, "/metrics"))
            for metric, labels, value in samples:
                is_clock = metric == "raftq_api_last_success_timestamp_seconds" and float(value)
                name = f'{metric}{{pod="{pod}",instance="{pod}"{labels and ","}{labels}}}'
                series[name] = f"{'0+15' if is_clock else f'{float(value):f}'}x{scrapes} stale"
    if stage.proxy_drops_clients:
        series[f'raftq_proxy_failures_total{{proxy_cluster="raftq",pod="{A}",reason="limit"}}'] = f"0+9x{SCRAPES}"
    return with_labels(series, CHART_LABELS)


def filled(query: str) -> str:
    return with_variables(query, time_range="8m", interval="15s", rate_interval="1m")


def query_of(title: str) -> str:
    return filled(target(panel(title))["expr"])


async def expected_panels(situation: Situation) -> dict[str, dict[str, float]]:
    """Return the results of the Overview's queries. If `raftq status` agrees, the sentence must be the same too."""
    stage, traffic = situation.stage, situation.verdict_of("overview")
    states = {text: value for value, text in state_names(panel("State")).items()}
    expected = {
        f"sum({query_of('Traffic')})": {"": TRAFFIC_VALUES[traffic]},
        f"sum({query_of('State')})": {"": states[situation.state]},
    }
    if stage.running:
        expected[query_of("Handover blocked")] = {f'reason="{stage.blocked or "no"}"': int(bool(stage.blocked))}
    if stage.running and situation.verdict_of("status") is traffic:
        async with staged(stage) as addresses:
            verdict = await read_status(addresses[stage.asked])
        # Without a cluster, the sentence names the agent that says it.
        text = re.sub(r"raftq-\d (?=does not belong)", "raftq-. ", verdict.sentence_without_time())
        same_text = f'label_replace({query_of("Traffic")}, "text", "same", "text", "{text}")'
        expected[same_text] = {'text="same"': TRAFFIC_VALUES[traffic]}
    return expected


@PROMETHEUS.mark
@pytest.mark.parametrize("name", SITUATIONS)
async def test_overview_and_alerts_give_the_verdict(name, tmp_path):
    """No recording rule is loaded."""
    situation = SITUATIONS[name]
    series = await scrape(situation.stage)
    expected = await expected_panels(situation)
    pages = {f'alertname="Raftq{each}"': 1 for each in situation.pages}
    expected['count by (alertname) (ALERTS{alertstate="firing"})'] = pages
    needed = {*re.findall(r"raftq_\w+", str([expected, CRITICAL]))}  # other series would only slow promtool down
    series = {each: values for each, values in series.items() if each.partition("{")[0] in needed}
    check_queries(tmp_path, series, expected, f"{NOW_S}s", CRITICAL, every="1m")


@pytest.mark.long
@VICTORIA_METRICS.mark
@pytest.mark.parametrize("name", SITUATIONS)
async def test_victoria_metrics_accepts_every_query_and_gives_the_same_verdict(name, tmp_path):
    situation = SITUATIONS[name]
    series = await scrape(situation.stage)
    for alert in situation.pages:  # VictoriaMetrics evaluates no rules itself
        labels = f'{CHART_LABELS},alertname="Raftq{alert}",alertstate="firing",severity="critical"'
        series[f"ALERTS{{{labels}}}"] = f"1x{SCRAPES}"
    expected = await expected_panels(situation)
    async with victoria_metrics(tmp_path) as server:
        await server.record(series)
        assert [await server.query(each, NOW_S) for each in expected] == [*expected.values()]
        for dashboard in DASHBOARDS:
            for query in queries(dashboard):
                await server.query(filled(query), NOW_S)
