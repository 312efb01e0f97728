"""`raftq doctor` combines the checks, and only errors make the exit code 1."""

import json
import re

import pytest

from raftq_k8s.cli.doctor import command
from raftq_k8s.cli.doctor.command import _servers_to_ask
from raftq_k8s.cli.findings import Finding, Severity
from raftq_k8s.cli.stuck_release.diagnosis import Diagnosis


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


@pytest.mark.parametrize("has_agents", [True, False])
async def test_cause_that_kubernetes_knows_comes_instead_of_a_missing_answer(monkeypatch, has_agents, closed_address):
    cause = Finding(Severity.ERROR, "image", "raftq-1: cannot be pulled")

    async def diagnose_release():
        return Diagnosis((cause,), has_agents)

    monkeypatch.setattr(command, "diagnose_release", diagnose_release)
    found = await command.examine([f"http://{closed_address}"], None, ())
    assert [each.check for each in found] == ["image", "settings"][: 1 + has_agents]
