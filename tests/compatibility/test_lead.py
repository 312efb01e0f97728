"""`Client.lead` works with the agents of the latest release."""

import pytest

from raftq_k8s.client import Client
from tests.support import timeouts
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.prerequisites import HISTORY
from tests.support.programs.lead_candidates import LeadCandidates, url_of
from tests.support.releases.released_main import RELEASE, run_by

LEASE_S = 20.0
"""A new cluster may wait this long before the first start. A takeover in half of that time shows a handover."""


@pytest.mark.long
@HISTORY.mark
async def test_work_is_moved_and_handed_over_by_released_agents(tmp_path):
    """The candidates are given only a follower's address."""
    cluster = PatientCluster(tmp_path)
    for agent in cluster.agents:
        run_by(agent, RELEASE)
    async with cluster:
        await cluster.all_ready()
        leader = await cluster.leader()
        follower = next(agent for agent in cluster.agents if agent is not leader)
        candidates = LeadCandidates(cluster, tmp_path)
        try:
            for _ in range(2):
                await candidates.start(client=Client(url_of(follower)), lease_s=LEASE_S)
            first = await candidates.run(0, timeouts.CONDITION_S)
            assert (await candidates.standbys(1))["token"] == first.token

            async with Client(url_of(leader), timeout_s=LEASE_S / 2) as admin:
                await admin.move_election(candidates.name)
            second = await candidates.run(1, LEASE_S / 2)
            await candidates.standbys(1)
            second.finish.set_result("done")
            assert await second.call == "done"
            third = await candidates.run(2, LEASE_S / 2)
            assert (first.token < second.token < third.token, third.call is first.call) == (True, True)
        finally:
            await candidates.close()
