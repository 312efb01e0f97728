"""`raftq doctor` combines the checks, and only errors and outages make the exit code 1."""

import json
import re
from unittest.mock import AsyncMock, Mock

import pytest

from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.common.output import as_text
from raftq_k8s.cli.common.suggestions import ANY_CLUSTER
from raftq_k8s.cli.doctor import command, endpoints, environment
from raftq_k8s.cli.doctor.command import _servers_to_ask
from raftq_k8s.cli.doctor.installation.diagnosis import Diagnosis
from raftq_k8s.cli.doctor.installation.lost_agent import LostAgent, describe_lost_agent
from raftq_k8s.client import Client
from raftq_k8s.client.http import HttpRequest
from raftq_k8s.kube.client import KubeClientConfig
from raftq_k8s.status.verdict.facts import RoutingProblem
from raftq_k8s.status.verdict.traffic import TrafficState, TrafficVerdict
from tests.support.certificate_shapes import REFUSED, serving, write_secret
from tests.support.cli.cluster_views import cluster, endpoint_slice, routed
from tests.support.cli.listed_routes import ListedRoutes, service


def test_local_agent_is_the_default_server(planned):
    assert _servers_to_ask(None, planned.config) == ["http://127.0.0.1:7480"]
    assert _servers_to_ask(["http://raftq"], planned.config) == ["http://raftq"]


def test_error_is_exit_code_1(raftq, monkeypatch):
    code, out, _ = raftq("doctor")
    assert code == 0
    assert re.search("✓  leader +.*a-0", out)
    code, out, _ = raftq(
        "doctor", "--json", "--", "--name", "a-0", "--data", "/nowhere", "--peers", "a-0=127.0.0.1:7400"
    )
    findings = {finding["check"]: finding["state"] for finding in json.loads(out)["findings"]}
    assert (code, findings["volume"], findings["leader"]) == (1, "error", "ok")


@pytest.mark.parametrize(("state", "code"), [(TrafficState.DOWN, 1), (TrafficState.OK, 0)])
def test_outage_is_exit_code_1_even_if_all_pods_are_only_starting(raftq, monkeypatch, state, code):
    starting = Finding(Severity.WARNING, "pods", "a-0 is being created")
    examination = command.Examination(TrafficVerdict(state, "Traffic"), (starting,))
    monkeypatch.setattr(command, "examine", AsyncMock(return_value=examination))
    assert raftq("doctor")[0] == code


@pytest.mark.parametrize("has_agents", [True, False])
async def test_cause_that_kubernetes_knows_comes_instead_of_a_missing_answer(monkeypatch, has_agents, closed_address):
    cause = Finding(Severity.ERROR, "image", "raftq-1: cannot be pulled")

    async def diagnose_release(remote):
        return Diagnosis((cause,), has_agents)

    monkeypatch.setattr(command, "diagnose_release", diagnose_release)
    found = await command.examine([f"http://{closed_address}"], None, ())
    assert [each.check for each in found.findings] == ["image", "settings"][: 1 + has_agents]


async def test_expired_certificate_is_an_error_even_beside_a_cause_that_kubernetes_knows(monkeypatch, tmp_path):
    cause = Finding(Severity.ERROR, "image", "raftq-1: cannot be pulled")
    monkeypatch.setattr(command, "diagnose_release", AsyncMock(return_value=Diagnosis((cause,), has_agents=True)))
    files = write_secret(tmp_path, *REFUSED["expired"])
    with serving(files) as port:
        found = await command.examine([f"https://localhost:{port}"], None, (), files.ca)
    _, expired = (each for each in found.findings if each.state is Severity.ERROR)
    assert "RaftqCertificateExpiring.md" in expired.found


@pytest.mark.parametrize(("may_list", "state"), [(True, Severity.ERROR), (False, Severity.SKIPPED)])
async def test_pod_checks_the_endpoints_of_the_services_if_it_may(monkeypatch, planned, may_list, state):
    view = cluster(routing_problems=(RoutingProblem("leader-application-unhealthy", "It fails."),))
    lists = {"services": [service("web")], "endpointslices": [endpoint_slice("web", "raftq-2")]} if may_list else {}
    monkeypatch.setattr(KubeClientConfig, "in_cluster", lambda: None)
    monkeypatch.setattr(endpoints, "KubeClient", lambda config: ListedRoutes(**lists))
    found = await command._check_routing(view, command._read_routes(planned._replace(kubernetes=True), None), ())
    assert [(each.check, each.state) for each in found] == [("routing", Severity.ERROR), ("endpoints", state)]


@pytest.fixture
def examine(monkeypatch, closed_address):
    """Examine a cluster whose agents see no problem, with these Services and these findings about its Helm release."""

    async def run(services, *of_release):
        view = cluster(
            by_member={each: {"http_address": None} for each in range(3)}, leader_endpoints=("raftq-0",), version=None
        )
        monkeypatch.setattr(command, "diagnose_release", AsyncMock(return_value=Diagnosis(of_release, has_agents=True)))
        monkeypatch.setattr(command, "fetch_view", AsyncMock(return_value=view))
        monkeypatch.setattr(command, "_read_routes", AsyncMock(return_value=services))
        return await command.examine([f"http://{closed_address}"], None, ())

    return run


async def test_text_has_the_verdict_and_then_the_worst_finding_but_json_keeps_the_order_of_the_checks(examine):
    result = await examine([routed("web")], Finding.warning("cpu", "limited"))
    text = as_text(result.draw())
    assert result.verdict.state is TrafficState.DOWN
    assert text.strip().startswith(result.verdict.headline)
    assert re.findall(r"(?m)^ [✗!✓-]  (\w+)", text) == ["endpoints", "cpu", "leader", "voters", "http", "settings"]
    assert [each.check for each in result.findings] == ["cpu", "settings", "leader", "voters", "http", "endpoints"]


async def test_services_that_vanished_with_the_agent_need_not_be_created(examine):
    assert endpoints.NO_SERVICE in (await examine([])).findings
    assert endpoints.NO_SERVICE not in (await examine([], describe_lost_agent(LostAgent("store", ())))).findings


def test_removed_member_is_not_checked(raftq, tmp_path, closed_address):
    peers = f"a-0=127.0.0.1:7400,a-1={closed_address}"
    _, out, _ = raftq("doctor", "--json", "--", "--name", "a-0", "--data", str(tmp_path), "--peers", peers)
    states = {each["check"]: each["state"] for each in json.loads(out)["findings"]}
    assert (states["DNS"], states.get("peers")) == ("ok", None)


@pytest.mark.parametrize(
    ("body", "states"),
    [(b'{"self_signed": true}', ["warning"]), (b'{"common_name_only": true}', ["warning"]), (b"{}", [])],
)
def test_certificate_that_is_its_own_ca_or_lacks_dns_names_gets_a_warning(raftq, monkeypatch, body, states):
    send = Client.send

    async def report_tls(client, request, *arguments):
        return Mock(body=body) if request == HttpRequest("GET", "/v1/tls") else await send(client, request, *arguments)

    monkeypatch.setattr(Client, "send", report_tls)
    findings = json.loads(raftq("doctor", "--json")[1])["findings"]
    assert [each["state"] for each in findings if each["check"] == "certificates"] == states


async def test_commands_that_are_suggested_in_a_pod_have_no_placeholder(examine, monkeypatch, planned):
    finding = Finding.warning("label", "pending", ANY_CLUSTER.in_agent("doctor"))
    monkeypatch.setattr(command, "check_settings", lambda flags: (planned, finding))
    monkeypatch.setattr(command, "_environment_checks", lambda *_: ())
    monkeypatch.setattr(KubeClientConfig, "in_cluster", lambda: Mock(namespace="shop"))
    assert re.match(r"kubectl --namespace shop exec raftq-\d ", (await examine([])).findings[0].advice)


def test_healthy_cluster_outside_kubernetes_gets_no_placeholder(raftq):
    assert not re.search("AGENTS_NAMESPACE|POD", raftq("doctor")[1])


async def test_failed_backup_is_reported_beside_a_healthy_cluster(examine, monkeypatch):
    failed = Finding.warning("backup", "the job failed")
    monkeypatch.setattr(command, "_check_backups", AsyncMock(return_value=[failed]))
    assert failed in (await examine([routed("web")])).findings


async def test_slow_checks_of_optional_features_get_one_warning_without_their_names(examine, monkeypatch):
    monkeypatch.setattr(command, "_check_monitoring", AsyncMock(side_effect=TimeoutError))
    monkeypatch.setattr(command, "check_feature", AsyncMock(side_effect=TimeoutError))
    checks = [each.check for each in (await examine([])).findings]
    assert not {"monitoring", "services", "leases"}.intersection(checks)
    assert checks.count("timeout") == 1


def test_hung_volume_is_reported_without_touching_it_or_its_token(raftq, monkeypatch, tmp_path):
    for program in ("_READ", "_WRITE"):
        monkeypatch.setattr(environment, program, "import time; time.sleep(60)")
    monkeypatch.setattr(environment, "DISK_STALLED_S", 0.05)
    settings = "--name", "a-0", "--data", str(tmp_path), "--peers", "a-0=127.0.0.1:7400"
    code, out, _ = raftq("doctor", "--json", "--token-file", str(tmp_path / "unreadable"), "--", *settings)
    findings = {finding["check"]: finding["state"] for finding in json.loads(out)["findings"]}
    assert (code, findings["volume"], findings["leader"]) == (1, "error", "ok")
