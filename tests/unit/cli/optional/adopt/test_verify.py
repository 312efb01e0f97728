"""An adoption, an update and a rollback count as successful only when the program is seen to work."""

import json
import re
from copy import replace

import pytest

from raftq_k8s.cli.optional.adopt.decision import Choices, decide, decide_removal
from raftq_k8s.cli.optional.adopt.injection import AgentsInfo, election_of, find_container
from raftq_k8s.cli.optional.adopt.plan import WorkloadSnapshot
from raftq_k8s.cli.optional.adopt.recreate import ChangedMeanwhile, RecreateRollout, StepFailed
from raftq_k8s.cli.optional.adopt.update import plan_update
from raftq_k8s.cli.optional.adopt.verify import (
    AdoptionUndone,
    ProgramDown,
    UpdateUndone,
    adopt_program,
    restore_program,
    update_program,
)
from raftq_k8s.client import Unreachable
from raftq_k8s.features.singletons.trials import revision_of
from raftq_k8s.kube.errors import error_for_status
from raftq_k8s.status.elections import ElectionList
from tests.support.cli.deployment_world import DeploymentWorld, lose
from tests.support.cli.fake_pods_api import identity
from tests.support.cli.listed_deployments import container, deployment, leader_service

pytestmark = pytest.mark.slow

AGENTS = AgentsInfo("http://raftq.raftq:7480", "localhost/raftq:0.2.0")
UNREADY = {"conditions": [{"type": "Ready", "status": "False"}]}
UNSCHEDULED = {
    "conditions": [{"type": "PodScheduled", "status": "False", "message": "no node has a free port"}],
    "containerStatuses": [],
}


def rollout_of(world, report=lambda text: None):
    return RecreateRollout(world, world.deployment, report, world.sleep)


async def adopt(world, elections=None, report=lambda text: None, trial_s=None):
    services = tuple(each["metadata"]["name"] for each in world.services)
    plan = decide(WorkloadSnapshot(deployment=world.deployment), AGENTS)._replace(leader_services=services)
    return await adopt_program(rollout_of(world, report), plan, elections or world.elections, services, trial_s)


async def remove(world):
    plan = decide_removal(WorkloadSnapshot(deployment=world.deployment))
    return await restore_program(rollout_of(world), plan.original, plan.record)


async def failure(world, elections=None, **options):
    with pytest.raises(AdoptionUndone) as removed:
        await adopt(world, elections, **options)
    assert (world.deployment["spec"], world.most_programs, len(world.programs)) == (deployment()["spec"], 1, 1)
    return str(removed.value)


def waiting(reason, **last_state):
    return {"state": {"waiting": {"reason": reason, "message": "pull access denied"}}, "lastState": last_state}


def of_program(**status):
    return UNREADY | {"containerStatuses": [{"name": "jobs", **status}]}


CRASHING = of_program(**waiting("CrashLoopBackOff", terminated={"exitCode": 127}))
RESTARTED = {
    "containerStatuses": [{"name": "jobs", "state": {"running": {}}, "lastState": {"terminated": {"exitCode": 42}}}]
}


@pytest.mark.parametrize(
    ("status", "named"),
    [
        (
            {"initContainerStatuses": [{"name": "raftq", **waiting("ImagePullBackOff")}]},
            "ImagePullBackOff.*pull access denied",
        ),
        (of_program(**waiting("ImageInspectError")), "cannot start: ImageInspectError"),
        (CRASHING, "CrashLoopBackOff.*127.*raftq run: no answer from the agent"),
        (
            of_program(state={"terminated": {"exitCode": 128, "reason": "StartError", "message": "read-only"}}),
            "128.*read-only",
        ),
    ],
    ids=["image", "ambiguous image", "crash", "runtime"],
)
async def test_container_that_does_not_start_is_named(status, named):
    world = DeploymentWorld(deployment())
    world.status_of = lambda pod: status if pod["election"] else {}
    world.program_works = False
    began_at = world.now
    assert re.search(named, await failure(world))
    assert world.now - began_at < 60


@pytest.mark.parametrize("outcome", ["running", None], ids=["on trial", "no readiness port"])
async def test_program_that_crashes_after_seven_seconds_is_rolled_back(outcome):
    world = DeploymentWorld(deployment())
    world.trial_outcome = outcome
    world.status_of = lambda pod: RESTARTED if pod["election"] and world.now > pod["began_at"] + 7 else {}
    assert re.search("exit code 42.*no answer from the agent", await failure(world))


async def test_exit_code_is_named_although_the_agents_report_the_failed_trial_first():
    world = DeploymentWorld(deployment())
    world.trial_outcome = "failed"
    world.status_of = lambda pod: RESTARTED if pod["election"] and world.now > pod["began_at"] + 4 else {}
    assert "exit code 42" in await failure(world)


async def test_failed_trial_is_rolled_back_at_once():
    world = DeploymentWorld(deployment())
    world.trial_outcome, began_at = "failed", world.now
    assert re.search("--trial.*startupProbe.*no answer from the agent", await failure(world))
    assert world.now - began_at < 60


async def test_without_trials_the_program_is_watched_for_the_chosen_time():
    world = DeploymentWorld(deployment())
    world.trial_outcome = None
    started = await adopt(world, trial_s=45)
    assert 45 <= world.now - world.pods[started.holder]["holds_since"] < 50


async def test_wait_allows_for_the_startup_probe():
    probe = {"tcpSocket": {"port": 8080}, "periodSeconds": 10, "failureThreshold": 12}
    world = DeploymentWorld(deployment(container(startupProbe=probe)))

    async def elections():
        world.trial_outcome = "passed" if world.now > began_at + 120 else "running"
        return await world.elections()

    began_at = world.now
    assert (await adopt(world, elections, trial_s=1)).trials[0].outcome == "passed"


def is_standby(world, pod):
    return pod["election"] and pod["metadata"]["name"] not in world.programs


async def test_standby_that_cannot_be_scheduled_is_named():
    world = DeploymentWorld(deployment())
    world.status_of = lambda pod: UNSCHEDULED if is_standby(world, pod) else {}
    assert re.search("standby.*no node has a free port", await failure(world))


async def test_volume_that_cannot_be_mounted_is_named():
    world = DeploymentWorld(deployment())
    world.program_works = False
    world.status_of = lambda pod: of_program(**waiting("PodInitializing")) if pod["election"] else {}
    world.events = [{"metadata": identity("event"), "message": "MountVolume.SetUp failed"}]
    assert "MountVolume.SetUp failed" in await failure(world)


async def test_autoscaler_may_leave_one_replica():
    world = DeploymentWorld(deployment())

    def scale_down(number):
        if world.deployment["spec"]["replicas"] == 2:
            world.deployment["spec"]["replicas"] = 1

    world.before_request = scale_down
    assert (await adopt(world)).waiting == ()


async def test_leader_service_without_an_endpoint_is_rolled_back_with_its_annotation():
    world = DeploymentWorld(deployment())
    world.services, world.is_routed = [leader_service()], False
    assert "jobs-leader" in await failure(world)
    assert "raftq.io/follow" not in json.dumps(world.services)


async def test_refused_annotation_does_not_leave_the_program_stopped(monkeypatch):
    async def refuse(*_):
        raise error_for_status(403, "denied by a policy")

    world = DeploymentWorld(deployment())
    world.services = [leader_service()]
    monkeypatch.setattr(world, "patch", refuse)
    assert re.search("jobs-leader.*denied by a policy", await failure(world))


async def test_rollback_keeps_the_rollout_history():
    world = DeploymentWorld(deployment())
    world._create_replica_set(deployment(container(image="example/jobs:0"))["spec"]["template"])
    history, world.trial_outcome = {*world.replica_sets}, "failed"
    await failure(world)
    assert {*world.replica_sets} == history


async def test_second_stop_is_reported_as_the_rollback():
    world, reported = DeploymentWorld(deployment()), []
    world.trial_outcome = "failed"
    await failure(world, report=reported.append)
    assert ["rolled back" in each for each in reported if "stopping" in each] == [False, True]


async def test_rollback_after_which_the_program_does_not_start_names_both_causes():
    world = DeploymentWorld(deployment())
    world.status_of = lambda pod: RESTARTED if pod["election"] else CRASHING
    with pytest.raises(ProgramDown, match=r"exit code 127.*exit code 42"):
        await adopt(world)
    assert world.deployment["spec"] == deployment()["spec"]


async def test_restored_program_must_stay_ready():
    world = await adopted_world()
    world.status_of = lambda pod: CRASHING if world.now > pod["began_at"] + 3 else {}
    with pytest.raises(ProgramDown):
        await remove(world)


async def test_program_that_runs_in_some_of_its_pods_is_not_down():
    world = DeploymentWorld(deployment(replicas=3))
    await adopt(world)
    world.status_of = lambda pod: UNSCHEDULED if pod["metadata"]["name"] == max(world.pods) else {}
    (note,) = await remove(world)
    assert re.search("2.*3", note)


async def test_undo_by_the_user_during_the_trial_is_left_alone():
    world = DeploymentWorld(deployment())

    async def elections():
        undone = world.deployment["spec"] | {"template": deployment()["spec"]["template"]}
        world.deployment = world.deployment | {"spec": undone}
        return await world.elections()

    with pytest.raises(ChangedMeanwhile, match="several instances"):
        await adopt(world, elections)
    assert election_of(world.deployment["spec"]["template"]) is None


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


async def adopted_world(**pod):
    world = DeploymentWorld(deployment(pod=pod))
    await adopt(world)
    world.settle()
    return world


async def switch_to_tls(world, elections=None, read=None):
    read = read or world.deployment
    update = plan_update(read, replace(AGENTS, server="https://raftq.raftq.svc:7480", ca="PEM"))
    return await update_program(
        RecreateRollout(world, read, sleep=world.sleep), update, elections or world.elections, world.services
    )


async def test_update_is_undone_if_the_new_pods_never_reach_the_agents():
    world = await adopted_world()
    before, old_pods = world.deployment["spec"], {*world.pods}

    async def elections():
        listed = (await world.elections()).elections
        return ElectionList(tuple(each for each in listed if revision_of(each.holder) == revision_of(min(old_pods))))

    with pytest.raises(UpdateUndone):
        await switch_to_tls(world, elections)
    assert (world.deployment["spec"], world.most_programs) == (before, 1)


async def test_update_is_undone_if_its_trial_fails():
    world = await adopted_world()
    before, world.trial_outcome = world.deployment["spec"], "failed"
    with pytest.raises(UpdateUndone, match="trial"):
        await switch_to_tls(world)
    assert world.deployment["spec"] == before


async def test_rollback_of_an_update_is_verified():
    world = await adopted_world()
    world.program_works = False
    with pytest.raises(ProgramDown):
        await switch_to_tls(world)


async def test_program_is_not_called_down_if_only_the_agents_do_not_answer():
    async def fail():
        raise Unreachable("no leader")

    with pytest.raises(StepFailed, match="no leader"):
        await switch_to_tls(await adopted_world(), fail)


async def test_update_waits_for_a_program_that_takes_long_to_stop():
    world = await adopted_world(terminationGracePeriodSeconds=400)
    old_pods, world.grace_s = {*world.pods}, 350
    assert (await switch_to_tls(world)).holder not in old_pods


@pytest.mark.parametrize("fault", ["conflict", "before_request", "after_request"])
async def test_update_is_written_despite_a_conflict_or_a_lost_connection(fault):
    world = await adopted_world()
    read = world.deployment
    if fault == "conflict":
        read = read | {"metadata": read["metadata"] | {"resourceVersion": "1"}}
    else:
        setattr(world, fault, lose({world.requests + 1}))  # the write is the first request
    await switch_to_tls(world, read=read)
    assert world.deployment["spec"]["template"]["metadata"]["annotations"]["raftq.io/ca"] == "PEM"


async def test_defaults_of_the_server_do_not_hide_a_write_whose_response_was_lost():
    world = await adopted_world()

    def add_defaults_and_lose_the_response(number):
        world.after_request = lambda number: None
        probe = find_container(world.deployment, "jobs")["readinessProbe"]
        probe["successThreshold"], probe["httpGet"]["scheme"] = 1, "HTTP"
        lose({number})(number)

    world.after_request = add_defaults_and_lose_the_response
    old_pods = {*world.pods}
    assert (await switch_to_tls(world)).holder not in old_pods


async def test_adoption_and_removal_wait_for_the_slowest_container():
    slow = container("web", readinessProbe={"tcpSocket": {"port": 80}, "initialDelaySeconds": 180})
    world = DeploymentWorld(deployment(container(), slow))
    world.status_of = lambda pod: UNREADY if world.now < pod["began_at"] + 180 else {}
    plan = decide(WorkloadSnapshot(deployment=world.deployment), AGENTS, Choices("jobs"))
    assert (await adopt_program(rollout_of(world), plan, world.elections)).waiting
    assert await remove(world) == []


async def test_temporary_back_off_in_the_standby_is_waited_for():
    world = DeploymentWorld(deployment())
    pulling = of_program(**waiting("ImagePullBackOff"))
    world.status_of = lambda pod: pulling if is_standby(world, pod) and world.now < pod["began_at"] + 20 else {}
    assert (await adopt(world)).waiting


async def test_lasting_back_off_in_the_standby_is_named():
    world = DeploymentWorld(deployment())
    world.status_of = lambda pod: of_program(**waiting("ImagePullBackOff")) if is_standby(world, pod) else {}
    assert re.search("on standby.*pull access denied", await failure(world))
