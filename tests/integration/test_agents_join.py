"""A fourth agent joins three voters as a learner, and replaces a dead one."""

import json

import pytest

from tests.support.agents.agent_process import status_of
from tests.support.agents.patient_cluster import PatientCluster

OF_WHOM_THREE_VOTE = (
    *("--profile", "fast", "--initial-cluster-size", "3"),
    *("--max-voters", "3", "--replace-dead-after-s", "4"),
)


@pytest.mark.slow
async def test_learner_replaces_a_dead_voter_unless_paused(tmp_path):
    async with PatientCluster(tmp_path, members=4, arguments=OF_WHOM_THREE_VOTE) as cluster:
        leader = await cluster.leader()

        async def voters():
            return (await status_of(leader)).voters

        async def fourth_learns():
            return (await status_of(leader)).learners == ("raftq-3",)

        await cluster.until(fourth_learns, "the fourth to learn")
        assert await voters() == ("raftq-0", "raftq-1", "raftq-2")

        dead = next(agent for agent in cluster.agents[:3] if agent is not leader)
        paused = await leader.request("POST", "/v1/pause", b'{"reason": "new disks"}', timeout_s=8.0)
        assert paused.status in (200, 201, 204), paused.body
        await dead.kill()

        async def silent_for_long():
            last_seen = {member["name"]: member["last_seen_ms"] for member in await members(await cluster.leader())}
            return last_seen[dead.name] is not None and last_seen[dead.name] > 5000  # only a leader knows

        await cluster.until(silent_for_long, "the dead voter to be silent for long")
        assert dead.name in await voters()
        await leader.request("DELETE", "/v1/pause", timeout_s=8.0)

        async def replaced():
            now = await voters()
            return dead.name not in now and "raftq-3" in now and len(now) == 3

        await cluster.until(replaced, "the fourth to take its place")


async def members(agent):
    answer = await agent.get("/v1/members")
    assert answer.status == 200, answer.body
    return json.loads(answer.body)["members"]
