"""Tests that each alert fires when its cause is injected into real agents that a real Prometheus scrapes."""

import asyncio
import json
import os
import sys
from contextlib import AsyncExitStack, closing, suppress
from itertools import chain
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import pytest
import pytest_asyncio
import yaml

from raftq_k8s.cli.demo.local_cluster import HOST, LocalCluster, free_ports
from raftq_k8s.client.http import NoResponse, RequestNotSent
from tests.support.agents.agent_process import create_certificates, put, running_command, use_tls
from tests.support.agents.labelled_cluster import create_pods
from tests.support.agents.local_holder import LocalHolder
from tests.support.agents.local_workload import LocalWorkload
from tests.support.agents.one_way_network import Direction, OneWayNetwork
from tests.support.agents.run_cluster import frozen
from tests.support.agents.shared_agents import repaired
from tests.support.agents.small_volumes import fill, free_space, use_small_volume
from tests.support.deploy.prometheus_server import ALERTS, PrometheusServer, alert_rules
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.prerequisites import PROMETHEUS, USER_NAMESPACES
from tests.support.waiting import until

HEARTBEAT_S = 0.5
ELECTION_TIMEOUT_S = 3.0
"""Several alert thresholds depend on these two times. They are long, so that a busy machine does not fire alerts."""
SETTINGS = (
    *("--heartbeat-ms", f"{HEARTBEAT_S * 1000:g}", "--minimum-election-timeout-ms", f"{ELECTION_TIMEOUT_S * 1000:g}"),
    *("--maximum-election-timeout-ms", "4000", "--application-stop-timeout-ms", "12000"),
    *("--namespace", "test", "--direct-route", "raftq-leader-direct"),
    *("--leader-services", "test", "--release-leases", "test/operator", "--namespace-election-limit", "1"),
)
SHORTER = {
    "[2m]": "[10s]",
    "[3m:15s]": "[6s:500ms]",
    "offset 5m": "offset 5s",
    "[15m:1m]": "[15s:1s]",
    "offset 1m": "offset 1s",
    "[5m]": "[10s]",
    "[15m]": "[30s]",
    "[2h]": "[10s]",
    "[2h:1m]) / 120": "[10s:1s]) / 10",
    "[1d]": "[30s]",
    "4 * 3600": "20",
    "> 120": "> 40",  # an idle member reads the pods every 32 s
}
"""Replacements that shorten the time ranges in the alert expressions, so that the tests finish quickly."""
DOCUMENT_ALERT = "RaftqDocumentFillingUp"
"""This alert is tested with an agent of its own, because a full document does not fit the small volume."""
WITHIN_S = 120.0
EVERY_S = 0.25
"""Interval at which the tests poll Prometheus, which scrapes and evaluates every 0.5 seconds."""

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("alerts"), PROMETHEUS.mark]
pytestmark.append(pytest.mark.long)  # test_alerts.py is the short variant, with recorded series instead of agents


class Watched(NamedTuple):
    """Three agents, each with a certificate and an application, and the Prometheus that scrapes them.

    The tests never kill `raftq-0`, because its small temporary volume would be lost with its process.
    """

    cluster: LocalCluster
    kube: FakeKubeApi
    workload: LocalWorkload
    holder: LocalHolder
    network: OneWayNetwork
    prometheus: PrometheusServer
    folder: Path
    proxy_metrics_port: int

    async def firing(self):
        return {alert["metric"]["alertname"] for alert in await self.prometheus.now('ALERTS{alertstate="firing"}')}

    async def change_leader(self):
        async def changed():
            leader = await self.cluster.leader()
            return (await leader.request("POST", "/v1/transfer", b"{}", timeout_s=30.0)).status == 200

        await self.cluster.until(changed, "another leader", WITHIN_S)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def running(tmp_path_factory):
    folder = tmp_path_factory.mktemp("alerts")
    (folder / "hook.sh").touch()
    (folder / "sync_s").write_text("0")
    create_certificates(folder / "pki", days=30)
    cluster, network = LocalCluster(folder, arguments=SETTINGS), OneWayNetwork()
    async with FakeKubeApi() as kube:
        create_pods(kube, cluster)
        for agent in cluster.agents:
            kube.set_ready(agent.name, True)
        api = [{"name": "http", "port": 7480, "targetPort": 7480}]
        kube.create_service("raftq-leader-direct", selector={"raftq.io/direct": "written-by-the-leader"}, ports=api)
        workload = LocalWorkload(kube)
        await workload.start()
        use_tls(cluster, folder / "pki")
        for number, agent in enumerate(cluster.agents, 1):
            agent.arguments += ["--application-exec", f"sh {folder / 'hook.sh'}", "--pod-ips", f"192.0.2.{number}"]
            agent.command_prefix += [
                sys.executable,
                "-m",
                "tests.support.agents.slow_disk_agent",
                str(folder / "sync_s"),
            ]
        if USER_NAMESPACES.is_met:
            use_small_volume(cluster.agents[0], "64m")
        network.connect(cluster.agents)
        ports = {agent.name: network.way("prometheus", agent.name, agent.http_port) for agent in cluster.agents}
        [proxy_port] = free_ports(1)
        prometheus = PrometheusServer("prometheus", folder, ports, rules(), proxy_ports={"raftq-0": proxy_port})
        async with network, cluster, prometheus:
            yield Watched(cluster, kube, workload, LocalHolder(kube), network, prometheus, folder, proxy_port)


def rules():
    shorter = alert_rules()
    for rule in shorter:
        rule["for"] = "1s"  # otherwise a single late scrape could fire the alert
        for time, here in SHORTER.items():
            rule["expr"] = rule["expr"].replace(time, here)
    return shorter


@pytest_asyncio.fixture(loop_scope="module")
async def watched(running, request):
    async def scraped():
        return len(await running.prometheus.now("raftq_term")) == len(running.cluster.agents)

    async with repaired(running.cluster, request):
        await running.cluster.until(scraped, "Prometheus to scrape all members", WITHIN_S, EVERY_S)
        yield running


# --------------------------------------------------------------------------------------------------------------- causes

CAUSES = {}
"""Functions that inject a fault, keyed by the alerts that the fault fires. Each receives the `Watched` cluster and an
exit stack on which it registers the repair. Killed agents are restarted automatically."""


def fires(*alerts):
    return lambda cause: CAUSES.setdefault(alerts, cause)


@fires("RaftqApplicationHookFailing", "RaftqLabelledLeadersNotOne", "RaftqFrequentLeaderChanges")
async def application_starts_nowhere(watched, repair):
    hook = watched.folder / "hook.sh"
    hook.write_text('[ "$RAFTQ_ROLE" != leader ]')
    repair.callback(hook.write_text, "")
    await watched.change_leader()


@fires("RaftqLeaderPodNotReady", "RaftqNoLeaderEndpoint", "RaftqNoReadyStandby")
async def no_pod_is_ready(watched, repair):
    for agent in watched.cluster.agents:
        watched.kube.set_ready(agent.name, False)
        repair.callback(watched.kube.set_ready, agent.name, True)


@fires("RaftqMemberDown", "RaftqNoFaultTolerance")
async def member_is_killed(watched, repair):
    await watched.cluster.agents[1].kill()


@fires("RaftqQuorumLost", "RaftqNoLeader", "RaftqProposalsFailing")
async def majority_is_killed(watched, repair):
    await asyncio.gather(*(agent.kill() for agent in watched.cluster.agents[1:]))


@fires("RaftqLabelPending", "RaftqKubernetesApiUnreachable")
async def agents_lose_their_permissions(watched, repair):
    repair.enter_context(patch.object(watched.kube, "refuse", lambda _: 403))
    await watched.change_leader()


@fires("RaftqDirectRouteEmpty")
async def route_is_deleted_and_may_not_be_written(watched, repair):
    name = "raftq-leader-direct-ipv4"
    repair.enter_context(patch.object(watched.kube, "refuse", lambda request: 403 if name in request.path else None))
    del watched.kube.slices[name]


@fires("RaftqSlowDisk")
async def syncs_take_long(watched, repair):
    sync_s = watched.folder / "sync_s"
    sync_s.write_text(f"{0.2 * ELECTION_TIMEOUT_S}")
    repair.callback(sync_s.write_text, "0")


@fires("RaftqSlowNetwork")
async def member_is_far_away(watched, repair):
    far, *others = watched.cluster.agents
    watched.network.delays_s.update({Direction(far.name, other.name): 2 * HEARTBEAT_S for other in others})
    repair.callback(watched.network.delays_s.clear)


@fires("RaftqEventLoopStalls")
async def process_is_throttled(watched, repair):
    throttling = asyncio.create_task(throttle(watched.cluster.agents[1].process.pid))
    repair.callback(throttling.cancel)


async def throttle(pid):
    while True:
        with frozen(pid):
            await asyncio.sleep(0.6 * ELECTION_TIMEOUT_S)
        await asyncio.sleep(0.2 * ELECTION_TIMEOUT_S)


@fires("RaftqVolumeFillingUp")
async def something_else_fills_the_disk(watched, repair, left_bytes=16 << 20):
    USER_NAMESPACES.require()
    fill(watched.cluster.agents[0], left_bytes)
    repair.callback(free_space, watched.cluster.agents[0])


@fires("RaftqVolumeFull")
async def something_else_has_filled_the_disk(watched, repair):
    """Fill the disk and also grow the document, because the log alone could reuse the space of compacted entries."""
    other = watched.cluster.agents[1]
    repair.push_async_callback(other.request, "PUT", "/v1/data", b"{}")  # once there is space again
    await something_else_fills_the_disk(watched, repair, left_bytes=0)
    for number in range(40):
        await put(other, f"more-{number}", "x" * 300_000)


@fires("RaftqCertificateExpiring")
async def certificates_are_not_renewed(watched, repair):
    create_certificates(watched.folder / "pki", days=6)
    repair.callback(create_certificates, watched.folder / "pki", days=30)


@fires("RaftqVersionSkew")
async def one_member_is_upgraded(watched, repair):
    (watched.folder / "sitecustomize.py").write_text("import raftq_k8s.release as r\nr.VERSION = '99.0'\n")
    agent = watched.cluster.agents[1]
    path = os.pathsep.join(filter(None, (str(watched.folder), os.environ.get("PYTHONPATH"))))
    await agent.kill()
    repair.enter_context(patch.object(agent, "command_prefix", ["env", f"PYTHONPATH={path}", *agent.command_prefix]))
    agent.start()
    repair.push_async_callback(agent.kill)


@fires("RaftqPausedTooLong")
async def nobody_resumes(watched, repair):
    agent = watched.cluster.agents[0]
    assert (await agent.request("POST", "/v1/pause", b'{"reason": "maintenance"}')).status == 200
    repair.push_async_callback(agent.request, "DELETE", "/v1/pause")


@fires("RaftqMetricsAbsent")
async def scrapes_of_one_member_do_not_arrive(watched, repair):
    way = Direction("prometheus", watched.cluster.agents[2].name)
    watched.network.cut(way)
    repair.callback(watched.network.heal, way, reset=True)


@fires("RaftqLeaderServiceNoLeader", "RaftqLeaderServiceNoSpare")
async def workload_crashes(watched, repair):
    watched.workload.crash("orders-a", "orders-b")
    repair.push_async_callback(watched.workload.start)


@fires("RaftqLeaderServiceFlapping")
async def pods_of_a_workload_crash_in_turn(watched, repair):
    crashing = asyncio.create_task(watched.workload.crash_in_turn())
    repair.push_async_callback(watched.workload.start)
    repair.callback(crashing.cancel)


@fires("RaftqLeasesRunOut")
async def holders_end_without_a_proof(watched, repair):
    losing = asyncio.create_task(watched.holder.lose_in_turn())
    repair.callback(losing.cancel)


@fires("RaftqProgramNotRunning", "RaftqProgramNoSpare")
async def only_pod_of_a_program_vanishes(watched, repair):
    leader = await watched.cluster.leader()

    async def ask(action, **body):
        response = await leader.request("POST", f"/v1/elections/jobs/{action}", json.dumps(body).encode())
        assert response.status == 200, response.body
        return json.loads(response.body)

    async def granted():  # a new leader grants nothing at first
        return (await ask("join", key=key, stops_within_ms=5000, hold_ms=2000))["token"]

    key = "0123456789abcdef"
    token = await until(granted, "a fencing token")
    repair.push_async_callback(ask, "stopped", token=token, key=key)
    assert (await ask("renew", token=token, key=key))["lease_ms"] > 0


@fires("RaftqLimitReached")
async def namespace_wants_too_many_singletons(watched, repair):
    async def join(election):
        body = {"key": "fedcba9876543210", "namespace": "crowded", "stops_within_ms": 60_000, "hold_ms": 2000}
        leader = await watched.cluster.leader()
        return await leader.request("POST", f"/v1/elections/{election}/join", json.dumps(body).encode())

    async def join_repeatedly():
        while True:
            with suppress(RequestNotSent, NoResponse):
                await join("second")
            await asyncio.sleep(EVERY_S)

    async def granted():
        return json.loads((await join("first")).body).get("token")

    token = await until(granted, "a fencing token")
    report = json.dumps({"key": "fedcba9876543210", "namespace": "crowded", "token": token}).encode()
    repair.push_async_callback(watched.cluster.agents[0].request, "POST", "/v1/elections/first/stopped", report)
    repair.callback(asyncio.create_task(join_repeatedly()).cancel)


@fires("RaftqProxyDroppingClients")
async def proxy_forwards_to_a_closed_port(watched, repair):
    [closed] = free_ports(1)
    command = running_command(
        *("proxy", "--json", "--wait=0.2", f"--listen={HOST}:0", f"--port={closed}"),
        f"--metrics-listen={HOST}:{watched.proxy_metrics_port}",
        f"--server=http://{HOST}:{watched.cluster.agents[0].http_port}",
    )
    proxy = await repair.enter_async_context(command)
    port = json.loads(await proxy.output.readline())["port"]

    async def connect_repeatedly():
        while True:
            reader, writer = await asyncio.open_connection(HOST, port)
            with closing(writer), suppress(ConnectionError):
                await reader.read()

    repair.callback(asyncio.create_task(connect_repeatedly()).cancel)


# ---------------------------------------------------------------------------------------------------------------- tests


async def until_quiet(watched, alerts):
    async def quiet():
        return not set(alerts) & await watched.firing()

    await watched.cluster.until(quiet, f"{', '.join(alerts)} to be quiet", WITHIN_S, EVERY_S)


@pytest.mark.parametrize("alerts", CAUSES, ids="-".join)
async def test_alerts_fire_for_their_cause(watched, alerts):
    fired = set()

    async def all_fired():
        with suppress(RequestNotSent, NoResponse):
            await put(watched.cluster.agents[0], "written", "x" * 300_000)
        fired.update(await watched.firing())
        return fired >= set(alerts)

    await until_quiet(watched, alerts)
    async with AsyncExitStack() as repair:
        await CAUSES[alerts](watched, repair)
        await watched.cluster.until(all_fired, f"{', '.join(alerts)} to fire", WITHIN_S, EVERY_S)


async def test_alerts_are_quiet_after_the_repairs(watched):
    for alert in chain(*CAUSES):
        await until_quiet(watched, [alert])


async def test_shipped_alert_fires_before_the_document_rejects_a_write(tmp_path):
    cluster = LocalCluster(tmp_path, 1)
    [agent] = cluster.agents
    shipped = yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]
    prometheus = PrometheusServer("prometheus", tmp_path, {agent.name: agent.http_port}, shipped)
    alert = f'ALERTS{{alertname="{DOCUMENT_ALERT}"}}'

    async def fill_percents(percents):
        return {(await put(agent, f"key-{each}", "x" * ((64 << 20) // 100))).status for each in percents}

    async def until_true(query):
        await cluster.until(lambda: prometheus.now(query), query, WITHIN_S, EVERY_S)

    async with cluster, prometheus:
        await cluster.leader()
        assert await fill_percents(range(79)) == {201}
        await until_true("raftq_document_keys offset 2s == 79")  # the rules have been evaluated since then
        assert not await prometheus.since_start(alert)

        assert await fill_percents([79]) == {201}
        await until_true(f'{alert} and ALERTS{{alertstate="firing"}}')
        assert await fill_percents(range(80, 99)) == {201}
        assert await fill_percents([99]) == {507}

        await agent.request("PATCH", "/v1/data", json.dumps({f"key-{each}": None for each in range(20)}).encode())
        await until_true(f"raftq_document_keys == 79 and on () absent({alert})")


async def test_each_alert_has_a_cause():
    assert {*chain(*CAUSES), DOCUMENT_ALERT} == {rule["alert"] for rule in alert_rules()}
