"""Three agents and real sockets: the leadership follows the application's listener, while all pods stay Ready."""

import asyncio
import socket

import pytest

from raftq_k8s.controllers.handover import listener_watch, listeners
from raftq_k8s.controllers.handover.listeners import NEW_LEADER_S
from raftq_k8s.kube.errors import KubeUnreachable
from raftq_k8s.status.change_reasons import describe_change
from tests.support.agents.listening_pods import ADDRESSES, ListeningPods
from tests.support.agents.three_agents import PODS, three_agents
from tests.support.waiting import until

MANY_CHECKS_S = 0.4
"""Several times as long as a leader with the default settings needs to hand over."""


class Applications(ListeningPods):
    def __init__(self, monkeypatch, tmp_path):
        super().__init__(monkeypatch, tmp_path)
        self._sockets = {}

    def start(self, *pods):
        self._sockets |= {pod: socket.create_server((ADDRESSES[pod], self.port)) for pod in pods}

    def stop(self, *pods):
        for pod in pods or list(self._sockets):
            self._sockets.pop(pod).close()


@pytest.fixture
def applications(monkeypatch, tmp_path):
    applications = Applications(monkeypatch, tmp_path)
    applications.start(*PODS)
    yield applications
    applications.stop()


async def test_leader_hands_over_to_the_pod_that_still_listens_and_records_the_port(applications):
    async with applications.agents() as cluster:
        first = await applications.wait_listening(*PODS)
        crashed, surviving = (pod for pod in PODS if pod != first)
        applications.stop(first, crashed)
        await until(lambda: cluster.api.labelled() == {surviving}, "the label on the surviving pod")
        assert await applications.transfers() == [(first, surviving, "application-unhealthy", applications.port)]
        change = cluster.agents[first]._failover_log.failovers()[-1]
        assert str(applications.port) in describe_change(change)


async def successor_of_deleted_leader(cluster, leader):
    """Delete the leader's pod when all agents know the routed port, and return the pod that gets the label."""
    agents = cluster.agents.values()
    await until(lambda: all(agent._operator.routed_ports.ports for agent in agents), "the agents to find the port")
    cluster.api.condemn(leader)
    (successor,) = await until(lambda: cluster.api.labelled() - {leader}, "the label on another pod")
    return successor


async def test_deleted_leader_passes_over_a_ready_pod_whose_application_is_starting(applications):
    applications.stop()
    async with applications.agents() as cluster:
        leader = await cluster.wait_routed()
        _starting, listening = (pod for pod in PODS if pod != leader)
        applications.start(leader, listening)
        assert await successor_of_deleted_leader(cluster, leader) == listening


@pytest.mark.slow
async def test_port_that_has_listened_only_in_leaders_does_not_affect_the_choice_of_a_successor(applications):
    applications.stop()
    async with applications.agents() as cluster:
        await cluster.wait_routed()
        for leader in ("raftq-2", "raftq-1"):
            await cluster.make_leader(leader)
            applications.start(leader)
        assert await successor_of_deleted_leader(cluster, "raftq-1") == "raftq-0"


@pytest.mark.slow
async def test_leader_stays_and_says_why_until_one_of_the_crashed_applications_returns(applications):
    async with applications.agents() as cluster:
        first = await applications.wait_listening(*PODS)
        await cluster.make_leader(second := next(pod for pod in PODS if pod != first))
        applications.stop()
        await cluster.wait_blocked(second, "no-successor")

        async def current_view():
            """On a busy machine, a view can lack the leader's report, or the label that has just moved."""
            view = await applications.complete_view(first)
            return view if view and view["leader_endpoints"] == [second] else None

        problems = (await until(current_view, "a view with all reports", every_s=0.05))["routing_problems"]
        assert [problem["code"] for problem in problems] == ["leader-application-unhealthy"]
        assert str(applications.port) in problems[0]["message"]
        applications.start(first)
        await until(lambda: cluster.api.labelled() == {first}, "the label on the pod whose application returned")


async def test_port_that_listens_only_on_localhost_is_reported_and_causes_no_handover(applications, monkeypatch):
    monkeypatch.setattr(listener_watch, "STARTUP_S", MANY_CHECKS_S)
    applications.stop()
    with socket.create_server(("127.0.0.1", applications.port)):
        async with applications.agents() as cluster:
            first = await cluster.wait_routed()
            follower = next(pod for pod in PODS if pod != first)

            async def reports(ports):
                report = (await cluster.request(follower, "/v1/cluster"))["ports"] or {}
                return report.get("silent") == report.get("on_localhost") == ports

            await until(lambda: reports([applications.port]), "the leader to report the port")
            applications.start(first)
            await until(lambda: reports([]), "the leader to find the listener")
            assert await applications.transfers() == []


async def test_requested_transfer_avoids_a_pod_whose_application_has_just_crashed(applications):
    async with applications.agents() as cluster:
        first = await applications.wait_listening(*PODS)
        crashed, surviving = (pod for pod in PODS if pod != first)
        applications.stop(crashed)
        await cluster.request(first, "/v1/transfer", "POST", json={})
        assert await applications.transfers() == [(first, surviving, "requested", None)]


async def test_leader_stays_without_the_api_and_if_its_application_returns(applications):
    async with applications.agents() as cluster:
        first = await applications.wait_listening(*PODS)
        cluster.api.refuse = lambda request: 503
        applications.stop(first)
        await cluster.wait_blocked(first, "api-unavailable")
        applications.start(first)
        await applications.wait_listening(first)
        cluster.api.refuse = lambda request: None
        await cluster.wait_blocked(first, None)
        assert await applications.transfers() == []


@pytest.mark.slow
async def test_new_leader_survives_a_restart_but_not_a_crash(applications, monkeypatch):
    monkeypatch.setattr(listeners, "NEW_LEADER_S", NEW_LEADER_S)
    async with applications.agents() as cluster:
        first = await applications.wait_listening(*PODS)
        await cluster.make_leader(second := next(pod for pod in PODS if pod != first))
        applications.stop(second)
        await asyncio.sleep(MANY_CHECKS_S)
        applications.start(second)
        assert await applications.wait_listening(second) == second
        applications.stop(second)
        await until(lambda: cluster.api.labelled() - {second}, "a successor")
        assert [port for *_, port in await applications.transfers()] == [None, applications.port]


async def test_port_of_a_deleted_service_causes_no_handover(applications):
    async with applications.agents() as cluster:
        first = await applications.wait_listening(*PODS)
        del cluster.api.services["web"]
        applications.stop(first)
        await until(lambda: not cluster.agents[first]._operator.routed_ports.ports, "a new list of the Services")
        assert await applications.transfers() == []


@pytest.mark.slow
@pytest.mark.parametrize("problem", ["refused", "hanging"])
async def test_failed_list_of_the_services_does_not_block_the_handover(applications, monkeypatch, problem):
    async def fail():
        if problem == "hanging":
            await asyncio.Event().wait()
        raise KubeUnreachable("no route")

    async with applications.agents() as cluster:
        first = await applications.wait_listening(*PODS)
        monkeypatch.setattr(cluster.agents[first]._operator.routed_ports._label_services, "list", fail)
        applications.stop(first)
        await until(lambda: cluster.api.labelled() - {first}, "a successor")


async def test_target_of_the_proxy_is_checked_once_the_watch_shows_it(monkeypatch, tmp_path):
    async with three_agents(monkeypatch, tmp_path, {}) as cluster:
        leader = await cluster.wait_routed()
        cluster.api.pods[leader]["spec"] = {"containers": [{"name": "raftq-proxy", "args": ["proxy", "--port=6379"]}]}
        cluster.api.touch(leader)
        await until(lambda: cluster.agents[leader]._operator.routed_ports.ports == {6379}, "the proxy's target")


@pytest.mark.slow
async def test_wider_tolerance_covers_a_slow_reload(applications):
    async with applications.agents(closed_port_tolerance_ms=60_000):
        first = await applications.wait_listening(*PODS)
        applications.stop(first)
        await asyncio.sleep(MANY_CHECKS_S)
        assert await applications.transfers() == []


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{"closed_port_tolerance_ms": "unlimited"}, {"follow_pod_readiness": "off"}])
async def test_setting_turns_the_check_off(applications, settings):
    async with applications.agents(**settings) as cluster:
        applications.stop(await cluster.wait_routed())
        await asyncio.sleep(MANY_CHECKS_S)
        assert await applications.transfers() == []
        assert all(agent._listener_watch is None for agent in cluster.agents.values())


async def test_agents_without_an_application_check_no_port_and_list_no_services_for_it(monkeypatch, tmp_path):
    settings = {pod: {"pod_ips": address, "direct_route": "direct"} for pod, address in ADDRESSES.items()}
    for each in settings.values():
        each["namespace"] = "test"
    async with three_agents(monkeypatch, tmp_path, settings) as cluster:
        await cluster.wait_routed()
        routed = [agent._operator.routed_ports for agent in cluster.agents.values()]
        assert {(each.ports, each._lists) for each in routed} == {(frozenset(), 0)}
