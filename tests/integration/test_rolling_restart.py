"""What three agents remember after each of them was restarted, as in an upgrade."""

import json

from tests.support.agents.patient_cluster import PatientCluster


async def history(agent):
    view = json.loads((await agent.get("/v1/cluster")).body)
    return {each["term"]: each for each in view["failovers"]}


async def test_failovers_outlive_a_rolling_restart(tmp_path):
    async with PatientCluster(tmp_path) as cluster:
        await cluster.all_ready()
        first = await cluster.leader()
        await first.request("POST", "/v1/transfer")

        async def is_transferred():
            return await cluster.leader() is not first

        await cluster.until(is_transferred, "the next leader")
        (term, before), *_ = [each for each in (await history(first)).items() if each[1]["from"] == first.name]
        for agent in cluster.agents:
            await agent.stop()
            agent.start()
            await cluster.all_ready()
        for agent in cluster.agents:
            after = (await history(agent))[term]
            assert (after["from"], after["to"], after["reason"]) == (first.name, before["to"], "transfer")
            assert abs(after["at"] - before["at"]) < 1.0
