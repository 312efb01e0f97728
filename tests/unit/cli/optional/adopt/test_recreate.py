"""Whatever fails, and whenever it does: never two programs, and the next run finishes or undoes the work."""

import asyncio

import pytest

from raftq_k8s.cli.optional.adopt import goals
from raftq_k8s.cli.optional.adopt.decision import decide, decide_removal
from raftq_k8s.cli.optional.adopt.injection import AgentsInfo, election_of, read_record
from raftq_k8s.cli.optional.adopt.patches import merge
from raftq_k8s.cli.optional.adopt.plan import WorkloadSnapshot
from raftq_k8s.cli.optional.adopt.recreate import ChangedMeanwhile, PodsRemain, RecreateRollout, StepFailed
from raftq_k8s.cli.optional.adopt.verify import AdoptionUndone, adopt_program, restore_program
from raftq_k8s.kube.errors import KubeError, KubeForbidden, KubeUnreachable, error_for_status
from raftq_k8s.kube.resources import DEPLOYMENTS
from tests.support.cli.deployment_world import DeploymentWorld, interrupt, lose
from tests.support.cli.listed_deployments import deployment

AGENTS = AgentsInfo("http://raftq.raftq:7480", "localhost/raftq:0.2.0")
EVERY_REQUEST = pytest.mark.parametrize(
    "step", [3, pytest.param(1, marks=pytest.mark.long)], ids=["every third", "every"]
)


@pytest.fixture(autouse=True)
def short_watch(monkeypatch):
    """Further polls of a restored program only repeat the same requests."""
    monkeypatch.setattr(goals, "_STEADY_S", 0)


@pytest.fixture
def world():
    """A program runs in one pod, and never in two."""
    world = DeploymentWorld(deployment())
    yield world
    world.settle()
    assert world.most_programs == 1


async def adopt(world):
    plan = decide(WorkloadSnapshot(deployment=world.deployment), AGENTS)
    rollout = RecreateRollout(world, world.deployment, sleep=world.sleep)
    if plan is None:
        await rollout.delete_stale_replica_sets()
        return None
    return await adopt_program(rollout, plan, world.elections)


async def remove(world):
    if read_record(world.deployment) is not None:
        plan = decide_removal(WorkloadSnapshot(deployment=world.deployment))
        await restore_program(RecreateRollout(world, world.deployment, sleep=world.sleep), plan.original, plan.record)


def is_adopted(world):
    """Also after a rollback, and complete."""
    templates = [each["spec"]["template"] for each in world.replica_sets.values()]
    record = read_record(world.deployment)
    return all(map(election_of, templates)) and len(world.pods) == 2 and record is not None and not record.change


def is_as_before(world):
    templates = [each["spec"]["template"] for each in world.replica_sets.values()]
    annotations = world.deployment["metadata"]["annotations"]
    same = (world.deployment["spec"], annotations) == (deployment()["spec"], deployment()["metadata"]["annotations"])
    return same and not any(map(election_of, templates)) and len(world.pods) == 1


async def test_program_is_guarded_and_released_again(world):
    started = await adopt(world)
    world.settle()
    assert is_adopted(world)
    assert world.programs == [started.holder]
    await remove(world)
    world.settle()
    assert is_as_before(world)


async def test_plain_rollout_runs_the_program_several_times():
    """So the controllers of these tests do what those of Kubernetes do."""
    world = DeploymentWorld(deployment())
    world.deployment = await world.replace(
        DEPLOYMENTS, "jobs", decide(WorkloadSnapshot(deployment=world.deployment), AGENTS).adopted
    )
    world.settle()
    assert world.most_programs > 1


async def count_requests(work, world):
    before = world.requests
    await work(world)
    return world.requests - before


@pytest.mark.parametrize("after", [adopt, remove], ids=["adopt again", "remove"])
@pytest.mark.parametrize("answered", [False, True], ids=["before the request", "after it"])
@pytest.mark.parametrize("work", [adopt, remove], ids=["adopt", "remove"])
@EVERY_REQUEST
@pytest.mark.slow
async def test_interruption_at_any_request_can_be_finished_or_undone(work, answered, after, step):
    async def begin():
        world = DeploymentWorld(deployment())
        if work is remove:
            await adopt(world)
        return world

    requests = await count_requests(work, await begin())
    assert requests > 10
    for number in range(1, requests + 1, step):
        world = await begin()
        fault = interrupt(world.requests + number)
        setattr(world, "after_request" if answered else "before_request", fault)
        with pytest.raises(asyncio.CancelledError):
            await work(world)
        world.settle()
        await after(world)
        world.settle()
        assert (is_adopted if after is adopt else is_as_before)(world), number
        assert world.most_programs == 1, number


@pytest.mark.parametrize("answered", [False, True], ids=["before the request", "after it"])
@EVERY_REQUEST
async def test_connection_may_break_at_any_request(answered, step):
    requests = await count_requests(adopt, DeploymentWorld(deployment()))
    for number in range(1, requests + 1, step):
        world = DeploymentWorld(deployment())
        fault = lose({world.requests + number, world.requests + number + 1})
        setattr(world, "after_request" if answered else "before_request", fault)
        await adopt(world)
        world.settle()
        assert is_adopted(world), number
        assert world.most_programs == 1, number


@EVERY_REQUEST
async def test_lost_connection_ends_the_command_and_the_next_one_finishes(step):
    requests = await count_requests(adopt, DeploymentWorld(deployment()))
    for number in range(1, requests + 1, step):
        world = DeploymentWorld(deployment())
        world.before_request = lose(range(world.requests + number, world.requests + 10_000))
        with pytest.raises(KubeError, match="connection lost"):
            await adopt(world)
        world.before_request = lose(())
        await adopt(world)
        world.settle()
        assert is_adopted(world), number
        assert world.most_programs == 1, number


@pytest.mark.slow
async def test_refused_request_restores_the_deployment():
    """A quota, a policy, or a right that is missing."""
    restored = unfinished = 0
    requests = await count_requests(adopt, DeploymentWorld(deployment()))
    for number in range(1, requests + 1):
        world = DeploymentWorld(deployment())
        first = world.requests + number

        def refuse(current, first=first):
            if current == first:
                raise error_for_status(403, "forbidden")

        world.before_request = refuse
        try:
            await adopt(world)
            pytest.fail("the refusal was not noticed")
        except AdoptionUndone:
            world.settle()
            assert is_as_before(world), number
            restored += 1
        except StepFailed:
            if world.deployment["metadata"]["generation"] > 1:  # only the deletion of the old revision was refused
                assert await adopt(world) is None
                assert is_adopted(world), number
                unfinished += 1
            else:
                assert is_as_before(world), "nothing was written"
        except KubeForbidden:  # a read: the account has lost its rights
            await adopt(world)
        world.settle()
        assert world.most_programs == 1, number
    assert (restored, unfinished) == (3, 1)


async def test_program_that_does_not_run_with_the_guard_runs_without_it_again(world, snapshot):
    world.program_works = False
    with pytest.raises(AdoptionUndone) as raised:
        await adopt(world)
    snapshot(str(raised.value))
    world.settle()
    assert is_as_before(world)


async def test_pod_that_does_not_end_keeps_the_next_one_from_starting(world):
    (lost,) = world.pods.values()
    lost["metadata"]["name"] = "lost"

    def freeze(number):
        lost["ends_at"] = None if lost["ends_at"] is None else world.now + 1000

    world.after_request = freeze
    with pytest.raises(PodsRemain, match=r"\blost\b.*worker-1"):
        await adopt(world)
    assert [*world.pods.values()] == [lost]
    world.after_request = lose(())
    lost["ends_at"] = world.now
    await adopt(world)
    assert is_adopted(world)


async def test_pod_that_hangs_on_a_lost_node_is_no_reason_to_stop_the_program():
    world = DeploymentWorld(deployment())
    (lost,) = world.pods.values()
    world.end(lost, 1000)
    world.settle()
    with pytest.raises(PodsRemain, match=f"kubectl --namespace shop delete pod --force {lost['metadata']['name']}"):
        await adopt(world)
    assert world.deployment["metadata"]["generation"] == 1


async def test_pod_that_ends_already_is_waited_for():
    world = DeploymentWorld(deployment())
    world.end(*world.pods.values(), 20)
    await adopt(world)
    world.settle()
    assert is_adopted(world)


async def test_write_without_an_answer_counts_as_a_change(world):
    def lose_all_since_the_stop(number):
        if world.deployment["spec"]["replicas"] == 0:
            raise KubeUnreachable("connection lost")

    plan = decide(WorkloadSnapshot(deployment=world.deployment), AGENTS)
    rollout = RecreateRollout(world, world.deployment, sleep=world.sleep)
    world.after_request = lose_all_since_the_stop
    with pytest.raises(KubeError):
        await adopt_program(rollout, plan, world.elections)
    assert rollout.has_begun


@pytest.mark.parametrize(
    ("status", "is_retried", "may_have_begun"),
    [(401, True, True), (429, True, False), (500, True, True), (408, False, False), (422, False, False)],
)
async def test_status_of_a_failed_write_decides_whether_it_is_retried(world, status, is_retried, may_have_begun):
    def refuse(*_):
        attempts.append(status)
        raise error_for_status(status, "refused")

    attempts, world._replace = [], refuse
    rollout = RecreateRollout(world, world.deployment, sleep=world.sleep)
    with pytest.raises(KubeError if is_retried else StepFailed):
        await rollout.roll_out(merge(world.deployment, {"spec": {"template": {"spec": {"hostname": "jobs"}}}}))
    assert (len(attempts) > 1, rollout.has_begun) == (is_retried, may_have_begun)


async def test_pod_that_is_just_being_replaced_is_waited_for(world):
    """There is none when the Deployment has stopped, but the controller of its pods is about to create the next one."""

    def evict(number):
        has_stopped = world.deployment["status"]["observedGeneration"] == world.deployment["metadata"]["generation"]
        if world.deployment["spec"]["replicas"] == 0 and has_stopped:
            world.after_request = lose(())
            world.pods.clear()

    world.after_request = evict
    world.grace_s = 20.0
    await adopt(world)


async def test_somebody_else_who_starts_it_meanwhile_is_left_alone():
    """Whoever scales it up again has the program that he wants, and the command ends."""
    world = DeploymentWorld(deployment())

    def scale_up(number):
        if world.deployment["spec"]["replicas"] == 0:
            world.after_request = lose(())
            world.deployment = merge(world.deployment, {"spec": {"replicas": 1}})
            world.deployment["metadata"]["generation"] += 1
            world._touch(world.deployment)

    world.after_request = scale_up
    with pytest.raises(ChangedMeanwhile):
        await adopt(world)
    await adopt(world)
    world.settle()
    assert is_adopted(world)


async def test_two_people_at_once_do_not_start_two_programs(world):
    results = await asyncio.gather(adopt(world), adopt(world), return_exceptions=True)
    assert any(isinstance(each, ChangedMeanwhile) for each in results)
    world.settle()
    await adopt(world)
    world.settle()
    assert is_adopted(world)
