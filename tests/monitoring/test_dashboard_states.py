"""Tests of what the Overview says while real agents, scraped by a real Prometheus, go through outages."""

from collections.abc import Mapping
from typing import NamedTuple

import pytest

from tests.support.agents.labelled_cluster import labelled_cluster
from tests.support.deploy.dashboard_files import filled_in, panel, state_names, target, tile_text
from tests.support.deploy.prometheus_server import PrometheusServer, alert_rules, recording_rules
from tests.support.prerequisites import PROMETHEUS
from tests.support.waiting import until

pytestmark = [PROMETHEUS.mark, pytest.mark.slow]

LABEL, OUTAGE = "Pod with role=leader", "No Ready leader for"


class Overview(NamedTuple):
    server: PrometheusServer

    async def series(self, title, column=None):
        return await self.server.now(filled_in(target(panel(title), column)["expr"], self.server))

    async def read(self, title):
        """Return the text of a tile, the sorted cells of a column of `Pods`, or the latest leader change."""
        if title == "Latest leader changes":
            rows = sorted(await self.series(title), key=lambda row: float(row["value"][1]))
            return rows and (rows[0]["metric"]["leader"], rows[0]["metric"]["reason"])
        if title in ("Role", "Readiness"):
            texts = state_names(panel("Pods"), title)
            return sorted(texts[int(row["value"][1])] for row in await self.series("Pods", title))
        return tile_text(panel(title), await self.series(title))

    async def until_shown(self, expected: Mapping[str, object]):
        shown = {}

        async def matches():
            shown.update({title: await self.read(title) for title in expected})
            return shown == expected

        try:
            await until(matches, f"the Overview to show {expected}", every_s=0.25)
        except AssertionError as error:
            error.add_note(f"It shows {shown}")
            raise


def routed_to(leader):
    traffic = {"Traffic": f"Traffic reaches the leader {leader.name}", OUTAGE: "0 s", "Ready leaders": "1"}
    return traffic | {"Leader": leader.name, LABEL: leader.name, "No Raft leader for": "-"}


@pytest.mark.long
async def test_overview_names_each_state_of_a_cluster(tmp_path):
    # Other alerts, such as the one about a slow disk, depend on the load of this machine.
    rules = [*recording_rules(), *(each for each in alert_rules() if each["alert"] == "RaftqQuorumLost")]
    (tmp_path / "bare").mkdir()
    settings = ("--profile", "steady", "--follow-pod-readiness", "off", "--label-hold-s", "unlimited")
    async with labelled_cluster(tmp_path, *settings) as (cluster, kube):

        def set_ready(ready):
            for agent in cluster.agents:
                kube.set_ready(agent.name, ready)

        ports = {agent.name: agent.http_port for agent in cluster.agents}
        async with PrometheusServer("prometheus", tmp_path, ports, rules) as server:
            overview = Overview(server)
            set_ready(True)
            async with PrometheusServer("prometheus", tmp_path / "bare", ports, []) as without_rules:
                await Overview(without_rules).until_shown({"State": "healthy", "Alerts": "Alerts are not installed"})
            first = await cluster.leader()
            await overview.until_shown({"State": "healthy", "Alerts": "No alerts are firing", **routed_to(first)})

            set_ready(False)
            unready = {"State": "no Ready leader", "Ready leaders": "0", "Readiness": ["not ready"] * 3}
            unready |= {"Traffic": f"The leader {first.name} is not ready: no pod is ready", "Leader": first.name}
            await overview.until_shown(unready | {LABEL: first.name, "No Raft leader for": "-"})
            assert float(await overview.read(OUTAGE)) > 0
            set_ready(True)

            await first.kill()
            second = await cluster.leader()
            failover = {"State": "no failure tolerance", "Latest leader changes": (second.name, "connection-lost")}
            await overview.until_shown(routed_to(second) | failover | {"Role": ["down", "follower", "leader"]})

            [third] = [agent for agent in cluster.agents if agent not in (first, second)]
            await third.kill()
            lost = failover | {"State": "quorum lost", "Leader": "no leader", "Alerts": "RaftqQuorumLost is firing"}
            held = {"Traffic": f"Traffic reaches the former leader {second.name}: {second.name} reaches no quorum"}
            await overview.until_shown(lost | held | {LABEL: second.name, "Ready leaders": "1"})
            assert await server.now("raftq_label_held == 1 and raftq_leaderless_seconds > 0")

            set_ready(False)  # which ends the hold
            await overview.until_shown(lost | {LABEL: "no pod", "Ready leaders": "0"})

            await second.kill()
            down = {"State": "all agents down", "Leader": "no metrics", LABEL: "unknown", "Ready leaders": "unknown"}
            await overview.until_shown(failover | down | {"Role": ["down"] * 3, "Alerts": "The alerts have no metrics"})
            assert float(await overview.read("No Raft leader for")) > 0
