"""A guarded program that does not start is found out, with the reason, and runs as before."""

import re

import pytest

from raftq_k8s.cli.adopt.changeover import Changeover
from raftq_k8s.cli.adopt.decision import Surroundings, decide
from raftq_k8s.cli.adopt.guard import Agents
from raftq_k8s.cli.adopt.running import GuardRemoved, guard_program
from raftq_k8s.client import Unreachable
from raftq_k8s.programs.election_status import ElectionList
from tests.support.cli.deployment_world import DeploymentWorld
from tests.support.cli.listed_deployments import deployment

AGENTS = Agents("http://raftq.raftq:7480", "localhost/raftq:0.2.0")


async def failure(world, elections=None):
    plan = decide(Surroundings(deployment=world.deployment), AGENTS)
    changeover = Changeover(world, world.deployment, sleep=world.sleep)
    with pytest.raises(GuardRemoved) as removed:
        await guard_program(changeover, plan, elections or world.elections, world.sleep)
    world.settle()
    assert (world.deployment["spec"], world.most_programs) == (deployment()["spec"], 1)
    return str(removed.value)


def waiting(reason, **last_state):
    return {"state": {"waiting": {"reason": reason, "message": "pull access denied"}}, "lastState": last_state}


@pytest.mark.parametrize(
    ("status", "named"),
    [
        (
            {"initContainerStatuses": [{"name": "raftq", **waiting("ImagePullBackOff")}]},
            "ImagePullBackOff.*pull access denied",
        ),
        (
            {"containerStatuses": [{"name": "jobs", **waiting("CrashLoopBackOff", terminated={"exitCode": 127})}]},
            "CrashLoopBackOff.*127.*raftq run: no answer from the agent",
        ),
    ],
    ids=["image", "crash"],
)
async def test_container_that_does_not_start_is_named(status, named):
    world = DeploymentWorld(deployment())
    world.container_status = status
    world.program_works = False
    began_at = world.now
    assert re.search(named, await failure(world))
    assert world.now - began_at < 60


async def test_pods_that_do_not_reach_the_agents_are_found_out(snapshot):
    async def nobody():
        return ElectionList(())

    snapshot(await failure(DeploymentWorld(deployment()), nobody))


async def test_agents_that_do_not_answer_are_named():
    async def fail():
        raise Unreachable("no leader")

    assert (await failure(DeploymentWorld(deployment()), fail)).partition(": ")[2].startswith("no leader")


async def test_refused_pods_are_named():
    world = DeploymentWorld(deployment())
    world.refusal = "exceeded quota"
    world.program_works = False
    assert (await failure(world)).endswith(": exceeded quota")
