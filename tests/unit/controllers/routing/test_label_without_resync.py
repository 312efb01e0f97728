"""The label controller reacts to changes and failures without help from its periodic list, or from a restart."""

import asyncio
from copy import replace
from itertools import groupby
from unittest.mock import AsyncMock

import pytest

from raftq_k8s.controllers.routing.label import LabelTimings
from raftq_k8s.node.status import TransferCause

TIMINGS = LabelTimings(
    check=600, endpoints=600, fence=600, removal=0, retry=0.005, retry_cap=0.02, rejected=0.005, rejected_cap=0.02
)
CHECKS_ENDPOINTS = replace(TIMINGS, endpoints=0.005)
LABEL_ONLY = {"direct_route": "", "label_hold_s": 0}
"""Settings without a direct route, a bridge or a hold."""


@pytest.fixture(autouse=True)
def no_crash(caplog, monkeypatch):
    """Fail if the manager had to restart a controller. Requests do not time out, so none is repeated by chance."""
    monkeypatch.setattr("raftq_k8s.kube.timeouts.backoff", lambda *_: 3600.0)
    yield
    assert not [each for each in caplog.get_records("call") if each.exc_info and each.name.startswith("raftq_k8s")]


async def follower(api, members, timings=TIMINGS):
    """Return raftq-0 when it has labelled its pod as a follower. It gets no further watch events."""
    member = await members(0, timings, **LABEL_ONLY)
    member.is_watching = False
    label = member.operator.label
    await api.until(lambda: api.role("raftq-0") == "follower" and not label.pending)
    for _ in range(2):  # a watch event that is still queued would cause a list later
        runs = label.metrics.count
        label.enqueue()
        await api.until(lambda runs=runs: label.metrics.count > runs)
    return member


async def leader(api, members, timings=TIMINGS):
    """Return raftq-0 when it has the label in term 5. It gets no watch events."""
    member = await follower(api, members, timings)
    await member.lead(5)
    await api.until(lambda: api.events and not member.operator.label.pending)
    return member


async def deposed_leader(api, members):
    """Return raftq-0 when it has removed its label. It has not read its pod since."""
    member = await leader(api, members)
    await member.node.follow(6)
    await api.until(lambda: not api.labelled() and not member.operator.label.pending)
    return member


def written_role(request, body):
    """Return the role that a request writes on raftq-0, if any."""
    is_own_write = request.method == "PATCH" and request.path.endswith("/pods/raftq-0")
    return body["metadata"]["labels"]["role"] if is_own_write else None


def times_labelled(api):
    return [each for each, _ in groupby(api.history)].count(frozenset({"raftq-0"}))


async def test_watch_event_restores_the_label(api, members):
    member = await leader(api, members)
    api.touch("raftq-0", labels={"role": "follower"})
    member.is_watching = True
    await api.until(api.labelled)


async def test_watch_event_of_a_new_pod_gets_it_fenced(api, members):
    member = await leader(api, members)
    api.create("raftq-3")
    member.is_watching = True
    await api.until(lambda: api.term("raftq-3") == "5")


async def test_leader_whose_pod_is_missing_from_the_list_is_labelled(api, members):
    api.touch("raftq-0", labels={"app": "other"})
    await leader(api, members)
    assert api.labelled() == {"raftq-0"}


async def test_leader_that_may_not_label_its_pod_tries_again(api, members):
    member = await follower(api, members)
    (owner,) = api.pods["raftq-0"]["metadata"]["ownerReferences"]
    api.pods["raftq-0"]["metadata"]["ownerReferences"] = [owner | {"name": "other"}]
    api.touch("raftq-0")
    label = member.operator.label
    await member.lead(5)
    await api.until(lambda: not label.state.pods["raftq-0"].ours)
    api.pods["raftq-0"]["metadata"]["ownerReferences"] = [owner]
    api.touch("raftq-0")
    await api.until(api.labelled)


async def test_deposed_leader_removes_a_label_whose_write_was_not_answered(api, members):
    def hang_up(request, body):
        api.lose_answers = written_role(request, body) == "leader"

    member = await follower(api, members, replace(TIMINGS, retry=600, retry_cap=600))
    api.before = hang_up
    await member.lead(5)
    await api.until(lambda: member.operator.label.writes["unreachable"])
    assert api.labelled() == {"raftq-0"}
    await member.node.follow(6)
    await api.until(lambda: not api.labelled())


async def test_leader_whose_quorum_expires_before_it_reaches_the_api_is_labelled_as_a_follower(api, members):
    """Raft has not reported a change of role yet, so the controller still expects to wait for the bridge."""
    api.refuse = lambda request: 503
    member = await members(0, TIMINGS, label_hold_s=0)
    await member.lead(5)
    runs = member.operator.label.metrics.count
    await api.until(lambda: member.operator.label.metrics.count > runs + 1)
    member.node.quorum = False
    api.refuse = lambda request: None
    await api.until(lambda: api.role("raftq-0") == "follower")


async def test_removal_at_shutdown_is_repeated_after_a_rejection(api, members):
    member = await leader(api, members)
    api.refuse = lambda request: 403
    await member.operator.label.release()
    api.refuse = lambda request: None
    await api.until(lambda: not api.labelled())


@pytest.mark.parametrize("start", [follower, leader, deposed_leader])
async def test_member_without_a_stale_label_waits_as_a_busy_api_asks(api, members, overload, start):
    member = await start(api, members)
    overload.begin("GET", "pods", seconds=0.1)
    member.operator.label.pod_changed("raftq-1", None)
    assert await overload.is_obeyed()


async def test_follower_waits_as_a_busy_api_asks_before_it_repeats_its_write(api, members, overload):
    label = (await follower(api, members)).operator.label
    api.touch("raftq-0", labels={"role": "other"})
    overload.begin("PATCH", "raftq-0", seconds=0.1)
    label.pod_changed("raftq-1", None)
    assert await overload.is_obeyed()


async def test_follower_does_not_list_the_pods_whenever_another_pod_changes(api, members):
    label = (await follower(api, members)).operator.label
    changed = replace(label.state.pods["raftq-1"], resource_version="later")
    lists, runs = api.requests.count(("GET", "pods", 200)), label.metrics.count
    label.pod_changed("raftq-1", changed)
    await api.until(lambda: label.metrics.count > runs)
    assert api.requests.count(("GET", "pods", 200)) == lists


async def test_transfer_leaves_the_label_to_the_successor(api, members):
    former = await leader(api, members)
    former.node.transfer_leadership = AsyncMock()
    written = former.operator.label.writes.total()
    await former.operator.context.transfers.attempt("raftq-1", TransferCause.REQUESTED, 600)
    await former.node.follow(6, "raftq-1")
    await (await members(1, TIMINGS, **LABEL_ONLY)).take_the_label(6)
    assert former.operator.label.writes.total() == written


async def test_only_the_deletion_of_its_own_pod_ends_the_wait_for_the_successor(api, members):
    label = (await leader(api, members)).operator.label
    label.leave_label_to_successor()
    waiting = asyncio.create_task(label.throttle())
    label.pod_changed("raftq-2", None)
    await asyncio.wait([waiting], timeout=0.02)
    assert not waiting.done()
    label.pod_changed("raftq-0", None)
    await api.until(waiting.done)


async def test_label_is_restored_if_reapplying_it_fails_halfway(api, members):
    def reject_once(request, body):
        is_rejected = written_role(request, body) == "leader" and times_labelled(api) == 1
        is_rejected &= 403 not in api.statuses("PATCH")
        api.refuse = lambda request: 403 if is_rejected else None

    api.create_service("web")
    api.publish("web")
    api.before = reject_once
    await (await follower(api, members, CHECKS_ENDPOINTS)).lead(5)
    await api.until(lambda: 403 in api.statuses("PATCH") and api.labelled())


async def test_reapplied_label_does_not_wait_for_a_list_that_a_busy_api_has_postponed(api, members, overload):
    api.create_service("web")
    api.publish("web")
    member = await follower(api, members, CHECKS_ENDPOINTS)
    await member.lead(5)
    await api.until(lambda: times_labelled(api) == 2)
    overload.begin("GET", "pods", seconds=3600)
    member.operator.label.pod_changed("raftq-1", None)
    await api.until(lambda: overload.refused)
    api.publish("web", "raftq-1")
    await api.until(lambda: times_labelled(api) == 3)


async def test_controller_keeps_running_if_its_pod_is_deleted_while_the_label_is_reapplied(api, members):
    def delete(request, body):
        if written_role(request, body) == "follower" and api.labelled():
            api.delete("raftq-0")

    api.create_service("web")
    api.publish("web")
    api.before = delete
    await (await follower(api, members, CHECKS_ENDPOINTS)).lead(5)
    await api.until(lambda: ("GET", "raftq-0", 404) in api.requests)


async def test_check_of_an_earlier_term_does_not_reapply_the_label(api, members):
    """Each reapplication empties the Services for a moment."""

    async def wait_for_checks():
        looks = api.requests.count(("GET", "endpointslices", 200))
        await api.until(lambda: api.requests.count(("GET", "endpointslices", 200)) >= looks + 4)

    api.create_service("web")
    api.publish("web")
    member = await follower(api, members, CHECKS_ENDPOINTS)
    for term, times in (5, 2), (6, 3):
        await member.lead(term)
        await api.until(lambda times=times: times_labelled(api) == times)
        await wait_for_checks()
    api.publish("web", "raftq-1")
    await api.until(lambda: times_labelled(api) >= 4)
    await wait_for_checks()
    assert times_labelled(api) == 4
