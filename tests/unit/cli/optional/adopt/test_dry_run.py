"""What Kubernetes would deny is found out before the program is stopped."""

import copy

import pytest

from raftq_k8s.cli.optional.adopt.decision import decide
from raftq_k8s.cli.optional.adopt.dry_run import check_advice, check_recreate, check_update
from raftq_k8s.cli.optional.adopt.injection import AgentsInfo
from raftq_k8s.cli.optional.adopt.plan import CannotAdopt, WorkloadSnapshot
from raftq_k8s.cli.optional.adopt.recreate import RecreateRollout
from raftq_k8s.kube.errors import KubeUnreachable, error_for_status
from tests.support.cli.deployment_world import DeploymentWorld
from tests.support.cli.listed_deployments import deployment, leader_service

AGENTS = AgentsInfo("http://raftq.raftq:7480", "localhost/raftq:0.2.0")
FULL = 'pods "jobs-x" is forbidden: exceeded quota: small, requested: pods=1, used: pods=2, limited: pods=2'


def world_that_denies(kind=None, status=403, message="denied by a policy", replicas=1):
    def admit(manifest):
        if manifest.get("kind", "Service") == kind:
            raise error_for_status(status, message)

    world = DeploymentWorld(deployment(replicas=replicas))
    world.services, world.admit = [leader_service()], admit
    return world


def adopted(world):
    return decide(WorkloadSnapshot(deployment=world.deployment), AGENTS).adopted


async def check(world):
    services = ["jobs-leader"]
    return await check_recreate(RecreateRollout(world, world.deployment), adopted(world), services, services)


async def test_stop_start_and_pod_are_submitted_without_a_change():
    world, submitted = world_that_denies(), []
    world.admit, before = submitted.append, copy.deepcopy((world.deployment, world.replica_sets, world.services))
    assert await check(world) == []
    assert (world.deployment, world.replica_sets, world.services) == before
    stop, start, _, pod = submitted
    assert (stop["spec"]["replicas"], start["spec"]["replicas"]) == (0, 2)
    assert (pod["spec"], pod["metadata"]["labels"]) == (start["spec"]["template"]["spec"], {"app": "jobs"})
    assert [each["name"] for each in pod["metadata"]["ownerReferences"]] == [*world.replica_sets]


@pytest.mark.parametrize("status", [400, 403, 422])
@pytest.mark.parametrize("kind", ["Deployment", "Service", "Pod"])
async def test_every_denial_is_a_refusal(kind, status):
    with pytest.raises(CannotAdopt, match="denied by a policy"):
        await check(world_that_denies(kind, status))


@pytest.mark.parametrize("kind", ["Deployment", "Pod"])
async def test_conflict_is_no_refusal(kind):
    assert await check(world_that_denies(kind, 409)) == []


async def test_unavailable_webhook_stops_the_command():
    with pytest.raises(KubeUnreachable):
        await check(world_that_denies("Pod", 500))


async def test_account_must_be_allowed_to_delete_replica_sets():
    world = world_that_denies()
    world.forbidden = {("delete", "replicasets")}
    with pytest.raises(CannotAdopt, match=r"ReplicaSets.*shop"):
        await check(world)


async def test_account_that_cannot_check_is_warned():
    world = world_that_denies("Pod")
    world.forbidden = {("create", "pods"), ("list", "endpointslices")}
    pods, routes = await check(world)
    assert ("pods" in pods, "jobs-leader" in routes) == (True, True)


async def test_quota_without_room_for_the_standby_is_a_refusal():
    with pytest.raises(CannotAdopt, match="exceeded quota"):
        await check(world_that_denies("Pod", message=FULL))


async def test_quota_that_the_old_pods_fill_is_no_refusal():
    world = world_that_denies("Pod", message=FULL, replicas=2)
    assert await check(world) == []
    (note,) = await check_update(RecreateRollout(world, world.deployment), adopted(world))
    assert "quota" in note


async def test_denied_change_of_a_leader_service_does_not_prevent_a_removal():
    world = world_that_denies("Service")
    (note,) = await check_recreate(RecreateRollout(world, adopted(world)), world.deployment, ["jobs-leader"])
    assert "jobs-leader" in note


async def test_unavailable_webhook_does_not_withhold_the_advice():
    world = world_that_denies("Pod", 500, "the webhook is down")
    (note,) = await check_advice(RecreateRollout(world, world.deployment), adopted(world))
    assert "the webhook is down" in note
