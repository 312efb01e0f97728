"""What the kopf handlers and the fresh responses about the agents' pods set in motion."""

import asyncio
from unittest.mock import Mock, call

import pytest

from raftq_k8s.controllers.members import MemberController
from raftq_k8s.controllers.pods import controller as pod_controller
from raftq_k8s.controllers.pods import readiness
from raftq_k8s.controllers.pods.controller import PodController
from tests.support.kube.operators import context_for
from tests.support.waiting import until


@pytest.fixture
async def context(api, tmp_path):
    async with context_for(api, tmp_path) as context:
        context.manager.add("members", Mock(spec=MemberController))
        readiness.setup(context)
        pod_controller.setup(context)
        yield context


@pytest.fixture
def controller(context):
    return context.manager.get(PodController)


@pytest.fixture
def members(context):
    return context.manager.get(MemberController)


@pytest.fixture
async def events(api, controller):
    """Run kopf, and return the list to which each event adds the pod's name and whether the pod exists."""
    events = []
    controller.subscribe(lambda name, pod: events.append((name, pod is not None)))
    watch = asyncio.create_task(controller.run())
    await until(lambda: len(events) == len(api.pods) and api.watches, "the existing pods")
    events.clear()
    yield events
    watch.cancel()
    await asyncio.gather(watch, return_exceptions=True)


async def test_added_pod_wakes_discovery_but_a_changed_pod_does_not(api, context, events):
    context.discovery.reset_mock()
    api.touch("raftq-1", labels={"role": "follower"})
    api.create("raftq-3")
    await until(lambda: set(events) == {("raftq-1", True), ("raftq-3", True)}, "both events")
    assert context.discovery.pod_added.mock_calls == [call("raftq-3")]


async def test_discovery_learns_the_address_of_a_pod(api, context, events):
    context.discovery.reset_mock()
    api.pods["raftq-1"]["status"] = {"podIP": "10.0.0.7"}
    api.touch("raftq-1")
    await until(lambda: events, "the event")
    assert context.discovery.mock_calls == [call.pod_seen("raftq-1", "10.0.0.7")]


async def test_removed_pod_only_loses_its_address_and_wakes_the_member_controller(api, context, members, events):
    context.discovery.reset_mock()
    api.delete("raftq-1")
    await until(lambda: events == [("raftq-1", False)], "the event")
    assert members.mock_calls == [call.enqueue()]
    assert context.discovery.mock_calls == [call.pod_seen("raftq-1", None)]


async def test_list_is_never_answered_from_a_cache(api, context, controller):
    await controller.list()
    api.create("raftq-3")
    assert "raftq-3" in {pod.name for pod in await controller.list()}
    context.discovery.pods_listed.assert_called_with({"raftq-0", "raftq-1", "raftq-2", "raftq-3"})


async def test_removal_that_the_watch_missed_wakes_the_member_controller(api, controller, members):
    await controller.list()
    await controller.list()
    members.enqueue.assert_not_called()
    api.delete("raftq-2")
    await controller.list()
    members.enqueue.assert_called_once()


@pytest.mark.parametrize(("deleted", "shuts_down"), [("raftq-0", True), ("raftq-1", False)])
async def test_shutdown_begins_only_if_the_own_pod_is_being_deleted(api, context, controller, deleted, shuts_down):
    api.condemn(deleted)
    await controller.list()
    assert context.begin_shutdown.called is shuts_down


async def test_deletion_of_a_later_pod_with_the_same_name_begins_no_shutdown(api, context, controller):
    await controller.read("raftq-0")
    api.delete("raftq-0")
    api.create("raftq-0")
    api.condemn("raftq-0")
    assert (await controller.read("raftq-0")).terminating
    context.begin_shutdown.assert_not_called()
