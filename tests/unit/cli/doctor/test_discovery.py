"""`raftq doctor` reports the leader label in the selector of the Service through which the agents find each other."""

import json
import shlex
from copy import replace
from unittest.mock import AsyncMock

import pytest

from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.doctor import command, environment
from raftq_k8s.cli.doctor.installation.diagnosis import Diagnosis
from raftq_k8s.kube import go_json
from raftq_k8s.kube.client import KubeClientConfig
from raftq_k8s.kube.objects import Service
from tests.support.cli.cluster_views import cluster
from tests.support.cli.listed_routes import ListedRoutes, service
from tests.support.cli.stuck_objects import diagnosis_of, ready_pod, seen


def findings(*services, label_key="role"):
    """Diagnose a ready pod whose agent discovers its peers through the Service `store`."""
    pod = ready_pod(0)
    settings = {"RAFTQ_SERVICE": "store", "RAFTQ_LABEL_KEY": label_key}
    pod["spec"]["containers"][0]["env"] = [{"name": name, "value": value} for name, value in settings.items()]
    listed = tuple(go_json.convert(each, Service) for each in services)
    return diagnosis_of(replace(seen([pod]), services=listed)).findings


@pytest.mark.parametrize(("key", "value"), [("role", "leader"), ("role", "follower"), ("example.org/part", "leader")])
def test_label_in_the_selector_is_an_error_with_the_command_that_removes_it(key, value):
    [finding] = findings(service("store", {"app": "store", key: value}), label_key=key)
    assert (finding.state, finding.check) == (Severity.ERROR, "discovery")
    *words, patch = shlex.split(finding.advice.splitlines()[-1])
    assert " ".join(words) == "kubectl --namespace shop patch service store --patch"
    assert json.loads(patch) == {"spec": {"selector": {key: None}}}


def test_other_services_may_select_the_label():
    assert findings(service("store", {"app": "store"}), service("store-leader")) == ()


def test_label_role_of_the_application_is_no_error_if_the_agents_use_another_key():
    assert findings(service("store", {"role": "leader"}), label_key="raftq-role") == ()


async def test_agents_pod_reports_the_selector_too(monkeypatch, planned):
    monkeypatch.setattr(KubeClientConfig, "in_cluster", lambda: None)
    monkeypatch.setattr(environment, "KubeClient", lambda config: ListedRoutes(services=[service("store")]))
    planned = planned._replace(kubernetes=True, config=replace(planned.config, service="store"))
    found = await environment.check_kubernetes(planned, None)
    assert [each.state for each in found if each.check == "discovery"] == [Severity.ERROR]


@pytest.mark.parametrize("selects_label", [True, False])
async def test_recovery_is_not_suggested_for_an_outage_that_the_selector_explains(monkeypatch, selects_label):
    causes = findings(service("store")) if selects_label else ()
    lost = Finding.error("leader", "no leader for 2 min", "see raftq recover --help")
    monkeypatch.setattr(command, "diagnose_release", AsyncMock(return_value=Diagnosis(causes, has_agents=True)))
    monkeypatch.setattr(command, "fetch_view", AsyncMock(return_value=cluster(version=None)))
    monkeypatch.setattr(command, "check_cluster", AsyncMock(return_value=[lost]))
    [leader] = [each for each in (await command.examine(None, None, ())).findings if each.check == "leader"]
    assert (leader.found, "recover" in leader.advice) == (lost.found, not selects_label)
