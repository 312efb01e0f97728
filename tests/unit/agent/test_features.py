"""The settings decide what the features add to an agent."""

from unittest.mock import Mock

import pytest

from raftq_k8s.agent import operator_setup
from raftq_k8s.agent.agent import Agent
from raftq_k8s.agent.features import METRICS, OPERATIONS
from raftq_k8s.features.leader_services.registry import LeaderServices
from raftq_k8s.features.singletons.election_controller import Elections
from raftq_k8s.features.singletons.feature import StartEvents
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from tests.support.kube.operators import resolved_settings

ALL_ON = {"leader_services": "shop", "release_leases": "shop/a", "application_status_source": "put", "ui": "on"}
PATHS = {
    "leader_services": {"/v1/services"},
    "release_leases": {"/v1/leases"},
    "application_status_source": {"/v1/application"},
    "ui": {"/ui/workloads"},
}


@pytest.fixture
async def agent_with(tmp_path, monkeypatch):
    """Return a function that creates an agent with the given settings, and does not start it."""
    client = KubeClient(KubeClientConfig("http://127.0.0.1:1", "test"))
    monkeypatch.setattr(operator_setup, "create_client", lambda resolved: client)
    yield lambda **settings: Agent(resolved_settings(tmp_path, **settings))
    await client.close()


async def test_agent_with_all_features_has_every_declared_route_and_metric(agent_with):
    http = agent_with(**ALL_ON)._http
    assert sorted((each.method, each.path) for each in http.routes) == sorted(OPERATIONS)
    assert sorted(name for declared, _ in http.metrics._sources for name in declared) == sorted(METRICS)


@pytest.mark.parametrize("setting", ALL_ON)
async def test_setting_enables_only_its_own_routes(agent_with, setting):
    served = {each.path for each in agent_with(**{"ui": "off", setting: ALL_ON[setting]})._http.routes}
    assert served & set().union(*PATHS.values()) == PATHS[setting]


@pytest.mark.parametrize("setting", ["on", "off"])
async def test_setting_enables_token_reviews(agent_with, setting):
    api = agent_with(pod_token_review=setting)._http._router.find("GET", "/v1/elections").handler.__self__
    assert (api._callers._tokens._reviews is not None) is (setting == "on")


async def test_start_of_a_singleton_creates_an_event_and_wakes_the_leader_services(agent_with, monkeypatch):
    monkeypatch.setattr(StartEvents, "record", record := Mock())
    monkeypatch.setattr(LeaderServices, "election_changed", wake := Mock())
    start = Mock(election="shop/orders")
    for notify in agent_with(leader_services="shop")._manager.get(Elections)._on_started:
        notify(start)
    record.assert_called_once_with(start)
    wake.assert_called_once_with("shop")
