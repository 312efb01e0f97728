"""Runs every dashboard query against a real Prometheus that has scraped real agents during failovers."""

import asyncio
import json
import re
import time
from contextlib import suppress
from functools import partial
from itertools import count

import pytest
import pytest_asyncio

from raftq_k8s.client.http import NoResponse, RequestNotSent
from tests.support import timeouts
from tests.support.agents.agent_process import put
from tests.support.agents.labelled_cluster import create_pods, labelled_cluster
from tests.support.agents.local_holder import LocalHolder
from tests.support.agents.local_workload import LocalWorkload
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.deploy.dashboard_files import DASHBOARDS, PLACEHOLDER, filled_in, panel, panels, state_names, target
from tests.support.deploy.prometheus_server import RELEASE, PrometheusServer, alert_rules
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.prerequisites import PROMETHEUS

FAILOVERS = 3
AFTERMATH_S = 20
"""Time in which the last events reach all panels."""
LARGE_BYTES = 1_000_000
"""An agent takes a snapshot after writes of 16 MiB."""

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("monitoring"), PROMETHEUS.mark]

QUERIES = {
    f"{name}: {shown_in['title']} ({query['refId']})": query
    for name in DASHBOARDS
    for shown_in in panels(name)
    for query in shown_in["targets"]
    if query["legendFormat"] != PLACEHOLDER
}
NOT_PROVOKED = re.compile(r"raftq_proxy_|certificate_expiry|hooks_total|stalls_total|raftq_elections_total")
"""Metrics that may have no events here. test_dashboard_scenarios.py checks the values of their panels."""
TABLES = {f"{name}: {each['title']}": each for name in DASHBOARDS for each in panels(name) if each["type"] == "table"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def prometheus(tmp_path_factory):
    """Start a Prometheus, and let it scrape three agents during failovers, writes, a snapshot and a backup."""
    folder = tmp_path_factory.mktemp("monitoring")
    application = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    settings = ("--leader-services", "test", "--release-leases", "test/operator")
    settings += ("--client-connection-limit", "64")  # its series of refusals exists from the start
    settings += ("--expire-keys", "order/=1s")
    settings += ("--application-health-check", f"127.0.0.1:{application.sockets[0].getsockname()[1]}")
    async with (
        application,
        labelled_cluster(folder, *settings) as (cluster, kube),
        PrometheusServer("prometheus", folder, ports(cluster), alert_rules()) as server,
    ):
        for agent in cluster.agents:
            kube.set_ready(agent.name, True)
        workload = LocalWorkload(kube)
        await workload.start()
        await recorded_leader(cluster, server)  # Prometheus needs some seconds to find its targets
        clients = asyncio.create_task(write_forever(cluster))
        for _ in range(FAILOVERS):
            await fail_over(cluster, server)
        await recorded_leader(cluster, server)
        await compact_and_back_up(cluster, server)
        clients.cancel()
        await move_leader_service(cluster, server)
        await release_a_lease(cluster, server, LocalHolder(kube))
        await start_programs(cluster, server)
        # Without an end, each slow query would lengthen the range of the next one.
        server.history_ends = time.time() + AFTERMATH_S
        yield server


def ports(cluster):
    return {agent.name: agent.http_port for agent in cluster.agents}


async def recorded_leader(cluster, server):
    """Wait until the history in Prometheus shows the current leader's term at a step of a subquery. Return the leader.

    One scrape is not enough. If the next leader is scraped before the next step, its higher term hides this one.
    """
    leader = None

    async def is_recorded():
        nonlocal leader
        leader = await cluster.leader()
        status = await leader.status()
        pod = f'{{pod="{leader.name}"}}'
        return status and await server.was_true_at_a_step(f"raftq_term{pod} == {status.term} and raftq_is_leader == 1")

    await cluster.until(is_recorded, "Prometheus to record the leader's term")
    return leader


async def fail_over(cluster, server):
    """Kill the leader once Prometheus has recorded it, and start it again once Prometheus has noticed."""
    await cluster.all_ready()
    leader = await recorded_leader(cluster, server)
    others = [agent for agent in cluster.agents if agent is not leader]

    async def all_scraped():
        return len(await server.now("raftq_term")) == len(cluster.agents)

    async def replaced():
        leaders = {series["metric"]["pod"] for series in await server.now("raftq_is_leader == 1")}
        return leaders and leaders <= {agent.name for agent in others}

    await leader.kill()
    await cluster.until(replaced, "Prometheus to see the next leader")
    leader.start()
    await cluster.until(all_scraped, "the previous leader to be scraped again")


async def write_forever(cluster):
    """Send writes to each agent in turn until cancelled."""
    for number in count():
        with suppress(RequestNotSent, NoResponse):
            await put(cluster.agents[number % len(cluster.agents)], f"order/{number}", number)
        await asyncio.sleep(0.02)


async def compact_and_back_up(cluster, server):
    """Write until the members take a snapshot of the log, and save a backup."""

    async def done():
        leader = await cluster.leader()
        with suppress(RequestNotSent, NoResponse):
            await put(leader, "large", "x" * LARGE_BYTES)
            await leader.get("/v1/snapshot")
        return await server.since_start("min(raftq_snapshot_age_seconds) + min(raftq_backup_age_seconds)")

    await cluster.until(done, "Prometheus to see a snapshot and a backup")


async def move_leader_service(cluster, server):
    async def moved():
        leader = await cluster.leader()
        with suppress(RequestNotSent, NoResponse):
            await leader.request("POST", "/v1/services/orders-leader/move", b"{}", timeout_s=10.0)
        return await server.now('increase(raftq_leader_service_changes_total{reason="moved"}[10s]) > 0')

    await cluster.until(moved, "Prometheus to see that a leader Service has moved")


async def release_a_lease(cluster, server, holder):
    """Let the Lease expire until Prometheus has noticed, and then crash its holder so that the agents release it."""
    losing = asyncio.create_task(holder.lose_in_turn())

    async def ran_out():
        return await server.now("increase(raftq_leases_ran_out_total[10s]) > 0")

    await cluster.until(ran_out, "Prometheus to see that a Lease has expired")
    losing.cancel()

    async def last_one_is_known():
        listed = json.loads((await (await cluster.leader()).get("/v1/leases")).body)["leases"]
        return listed[0]["holder"] == holder.spec["holderIdentity"]

    async def released():
        return await server.now("increase(raftq_leases_released_total[10s]) > 0")

    await cluster.until(last_one_is_known, "the leader to know the holder")
    holder.crash()
    await cluster.until(released, "Prometheus to see that a Lease was released")


async def start_programs(cluster, server):
    """Restart a singleton until Prometheus has counted a start, and leave the last instance running."""
    key = "0123456789abcdef"

    async def ask(action, **body):
        leader = await cluster.leader()
        response = await leader.request(
            "POST", f"/v1/elections/jobs/{action}", json.dumps(body).encode(), headers={"Raftq-Failed": "true"}
        )
        return json.loads(response.body)

    async def started():
        token = (await ask("join", key=key, pod="jobs-a", hold_ms=1000)).get("token")
        if token is not None and (await ask("renew", token=token, key=key)).get("lease_ms"):
            if await server.now("increase(raftq_election_starts_total[10s]) > 0 and raftq_election_failures_total > 0"):
                return True
            await ask("stopped", token=token, key=key)
        return False

    await cluster.until(started, "Prometheus to see that a program was started again")

    async def runs():
        return await server.since_start("raftq_election_held > 0")

    await cluster.until(runs, "Prometheus to see that a program runs")


@pytest.mark.parametrize("name", QUERIES)
async def test_panel_shows_data(prometheus, name):
    query = filled_in(QUERIES[name]["expr"], prometheus)
    has_lasting_data = await prometheus.since_start(query, step_s=2)  # only brief events need the costly small steps
    assert has_lasting_data or NOT_PROVOKED.search(query) or await prometheus.since_start(query)


async def test_timeline_shows_leaders_followers_and_members_that_were_down(prometheus):
    timeline = panel("Roles over time")
    bands = await prometheus.since_start(filled_in(target(timeline)["expr"], prometheus))
    assert len(bands) == 3
    shown = {state_names(timeline)[int(value)] for band in bands for _, value in band["values"]}
    assert shown - {"candidate", "leader, not scraped", "leader, not ready"} == {"leader", "follower", "down"}


async def test_each_failover_is_counted(prometheus):
    counts = await values(prometheus, filled_in(target(panel("Leader changes"))["expr"], prometheus))
    assert max(counts) >= FAILOVERS


@pytest.mark.parametrize("name", TABLES)
async def test_table_has_a_column_for_each_label_and_query(prometheus, name):
    """Grafana would show a field that is not renamed under its raw name."""
    queries = TABLES[name]["targets"]
    fields = {f"Value #{query['refId']}" for query in queries} if len(queries) > 1 else {"Value"}
    for query in queries:
        for series in await prometheus.since_start(filled_in(query["expr"], prometheus)):
            fields |= series["metric"].keys()
    [organize] = [each for each in TABLES[name]["transformations"] if each["id"] == "organize"]
    assert fields == organize["options"]["renameByName"].keys()


@pytest.mark.parametrize("name", DASHBOARDS)
async def test_each_failover_is_marked(prometheus, name):
    (annotation,) = DASHBOARDS[name]["annotations"]["list"]
    marks = await values(prometheus, filled_in(annotation["expr"], prometheus))
    terms = await values(prometheus, "raftq_term and on (pod) raftq_is_leader == 1")
    assert FAILOVERS <= len(marks) <= len(terms), "each leadership must have at most one mark"
    earliest = prometheus.started - timeouts.CONDITION_S  # the first election can precede Prometheus
    assert earliest < min(marks) / 1000 <= max(marks) / 1000 <= time.time(), "marks must be Unix times in milliseconds"


async def values(server, query):
    """Return the distinct values that the query has had in any series since Prometheus started."""
    return {float(value) for series in await server.since_start(query) for _, value in series["values"]}


@pytest.mark.parametrize("name", DASHBOARDS)
async def test_variables_offer_the_release(prometheus, name):
    for variable in DASHBOARDS[name]["templating"]["list"][1:]:
        [series] = await prometheus.now(filled_in(variable["query"], prometheus).removeprefix("query_result"))
        text = ",".join(f'{label}="{value}"' for label, value in series["metric"].items())  # as Grafana formats it
        assert re.findall(variable["regex"].strip("/"), text) == [RELEASE[variable["name"]]]


async def test_alerts_are_evaluated_without_errors(prometheus):
    (group,) = (await prometheus.get("rules"))["groups"]
    assert {rule["name"]: rule["lastError"] for rule in group["rules"] if rule["health"] != "ok"} == {}


@pytest.mark.long  # test_dashboard_scenarios.py is the short variant, with recorded series instead of agents
async def test_pod_table_follows_a_scale_down_unready_pods_and_crashes(tmp_path):
    table = panel("Pods")

    async def until_shown(column, expected):
        async def is_shown():
            found = await server.now(filled_in(target(table, column)["expr"], server))
            shown = {each["metric"]["pod"]: state_names(table, column)[int(each["value"][1])] for each in found}
            return shown == {agent.name: text for agent, text in expected.items()}

        await cluster.until(is_shown, f"the column {column} to show {[*expected.values()]}")

    async def is_removed(agent):
        await leader.request("DELETE", f"/v1/members/{agent.name}", timeout_s=10.0)
        return agent.name.encode() not in (await leader.get("/v1/members")).body

    async with FakeKubeApi() as kube:
        cluster = PatientCluster(tmp_path, members=5, arguments=("--profile", "steady"))
        create_pods(kube, cluster)
        async with cluster, PrometheusServer("prometheus", tmp_path, ports(cluster), []) as server:
            await cluster.all_ready()
            leader = await cluster.leader()
            first, second, *removed = followers = [agent for agent in cluster.agents if agent is not leader]
            await until_shown("Role", {leader: "leader"} | dict.fromkeys(followers, "follower"))

            for agent in removed:
                await agent.kill()
                await cluster.until(partial(is_removed, agent), "the member to be removed")
            await until_shown("Role", {leader: "leader", first: "follower", second: "follower"})

            await until_shown("Readiness", dict.fromkeys((leader, first, second), "not ready"))
            kube.set_ready(leader.name, True)
            await until_shown("Readiness", {leader: "ready", first: "not ready", second: "not ready"})

            await first.kill()
            await until_shown("Role", {leader: "leader", first: "down", second: "follower"})
            await asyncio.gather(leader.kill(), second.kill())
            await until_shown("Role", dict.fromkeys((leader, first, second), "down"))
