"""Every panel of the dashboards, asked of a real Prometheus that watched real agents through failovers."""

import asyncio
import json
import re
import time
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest
import pytest_asyncio

from raftq_k8s.client.http import NoResponse, RequestNotSent
from tests.support.agents.agent_process import put
from tests.support.agents.labelled_cluster import labelled_cluster
from tests.support.agents.local_holder import LocalHolder
from tests.support.agents.local_workload import LocalWorkload
from tests.support.deploy.prometheus_server import RELEASE, PrometheusServer, alert_rules
from tests.support.prerequisites import PROMETHEUS

DEPLOY = Path(__file__).parents[2] / "deploy"
FAILOVERS = 3
LARGE_BYTES = 1_000_000
"""An agent takes a snapshot after writes of 16 MiB."""

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("monitoring"), PROMETHEUS.mark]

DASHBOARDS = {path.stem: json.loads(path.read_text()) for path in sorted((DEPLOY / "grafana").glob("*.json"))}
QUERIES = {
    f"{name}: {panel['title']} ({target['refId']})": target
    for name, dashboard in DASHBOARDS.items()
    for panel in dashboard["panels"]
    for target in panel.get("targets", ())
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def prometheus(tmp_path_factory):
    """Has seen three agents with failovers, writes, a snapshot and a backup."""
    folder = tmp_path_factory.mktemp("monitoring")
    async with (
        labelled_cluster(folder, "--leader-services", "test", "--release-leases", "test/operator") as (cluster, kube),
        PrometheusServer("prometheus", folder, ports(cluster), alert_rules()) as server,
    ):
        workload = LocalWorkload(kube)
        await workload.start()
        clients = asyncio.create_task(write_forever(cluster))
        for _ in range(FAILOVERS):
            await fail_over(cluster, server)
        await compact_and_back_up(cluster, server)
        await move_leader_service(cluster, server)
        await release_a_lease(cluster, server, LocalHolder(kube))
        await start_programs(cluster, server)
        clients.cancel()
        yield server


def ports(cluster):
    return {agent.name: agent.http_port for agent in cluster.agents}


async def fail_over(cluster, server):
    """Kill the leader, and start it again once Prometheus has noticed."""
    await cluster.all_ready()
    leader = await cluster.leader()
    others = [agent for agent in cluster.agents if agent is not leader]

    async def all_scraped():
        return len(await server.now("raftq_term")) == len(cluster.agents)

    async def replaced():
        leaders = {series["metric"]["pod"] for series in await server.now("raftq_is_leader == 1")}
        return leaders and leaders <= {agent.name for agent in others}

    await cluster.until(all_scraped, "all members to be scraped")
    await leader.kill()
    await cluster.until(replaced, "Prometheus to see the next leader")
    leader.start()
    await cluster.until(all_scraped, "the previous leader to be scraped again")


async def write_forever(cluster):
    """To all agents in turn."""
    for number in count():
        with suppress(RequestNotSent, NoResponse):
            await put(cluster.agents[number % len(cluster.agents)], f"key{number % 10}", number)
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
    """After it has run out several times."""
    losing = asyncio.create_task(holder.lose_in_turn())

    async def ran_out():
        return await server.now("increase(raftq_leases_ran_out_total[10s]) > 0")

    await cluster.until(ran_out, "Prometheus to see that a Lease has run out")
    losing.cancel()

    async def last_one_is_known():
        listed = json.loads((await (await cluster.leader()).get("/v1/leases")).body)["leases"]
        return listed[0]["holder"] == holder.terms["holderIdentity"]

    async def released():
        return await server.now("increase(raftq_leases_released_total[10s]) > 0")

    await cluster.until(last_one_is_known, "the leader to know the holder")
    holder.crash()
    await cluster.until(released, "Prometheus to see that a Lease was released")


async def start_programs(cluster, server):
    """Of one election, in turn. The last one runs on."""
    key = "0123456789abcdef"

    async def ask(action, **body):
        leader = await cluster.leader()
        response = await leader.request("POST", f"/v1/elections/jobs/{action}", json.dumps(body).encode())
        return json.loads(response.body)

    async def started():
        token = (await ask("join", key=key, hold_ms=1000)).get("token")
        if token is not None and (await ask("renew", token=token, key=key)).get("lease_ms"):
            if await server.now("increase(raftq_election_starts_total[10s]) > 0"):
                return True
            await ask("stopped", token=token, key=key)
        return False

    await cluster.until(started, "Prometheus to see that a program was started again")

    async def runs():
        return await server.since_start("raftq_election_held > 0")

    await cluster.until(runs, "Prometheus to see that a program runs")


def filled_in(text, server):
    """Replace the variables as Grafana does."""
    period = f"{time.time() - server.started:.0f}s"
    for name, value in {**RELEASE, "__rate_interval": "5s", "__range": period}.items():
        text = text.replace(f"${name}", value)
    assert "$" not in text
    return text


@pytest.mark.parametrize("name", QUERIES)
async def test_panel_shows_data(prometheus, name):
    assert await prometheus.since_start(filled_in(QUERIES[name]["expr"], prometheus))


async def test_timeline_shows_who_led_followed_and_was_away(prometheus):
    timelines = [panel["targets"][0] for panel in DASHBOARDS["overview"]["panels"] if panel["type"] == "state-timeline"]
    [query] = [target["expr"] for target in timelines if target["legendFormat"] == "{{pod}}"]
    bands = await prometheus.since_start(filled_in(query, prometheus))
    assert len(bands) == 3
    assert {value for band in bands for _, value in band["values"]} == {"0", "1", "2"}


@pytest.mark.parametrize("name", DASHBOARDS)
async def test_each_failover_is_marked(prometheus, name):
    (annotation,) = DASHBOARDS[name]["annotations"]["list"]
    marks = await values(prometheus, filled_in(annotation["expr"], prometheus))
    terms = await values(prometheus, "raftq_term and on (pod) raftq_is_leader == 1")
    assert FAILOVERS <= len(marks) <= len(terms), "a mark does not move while its leader leads"
    assert max(marks) / 1000 <= time.time() < min(marks) / 1000 + 600, "they are milliseconds since the epoch"


async def values(server, query):
    """Different ones of all series since the start."""
    return {float(value) for series in await server.since_start(query) for _, value in series["values"]}


@pytest.mark.parametrize("name", DASHBOARDS)
async def test_variables_offer_the_release(prometheus, name):
    for variable in DASHBOARDS[name]["templating"]["list"][1:]:
        series, label = re.fullmatch(r"label_values\((.+), (\w+)\)", filled_in(variable["query"], prometheus)).groups()
        assert await prometheus.get(f"label/{label}/values", **{"match[]": series}) == [RELEASE[variable["name"]]]


async def test_alerts_are_evaluated_without_errors(prometheus):
    (group,) = (await prometheus.get("rules"))["groups"]
    assert {rule["name"]: rule["lastError"] for rule in group["rules"] if rule["health"] != "ok"} == {}
