import asyncio
import contextlib
import dataclasses
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from raftq_k8s.config.released_leases import ReleasedLease
from raftq_k8s.controllers.bootstrap.replacement import ReplacementWatch
from raftq_k8s.controllers.context import Context
from raftq_k8s.features.leases import feature, lease_controller, proof
from raftq_k8s.features.leases.lease_controller import ReleasedLeases
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.object_watch import ObjectWatch
from raftq_k8s.kube.runtime import Manager
from tests.support.agents.local_holder import LocalHolder, identity
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.fake_leadership import FakeNode
from tests.support.kube.operators import feature_context
from tests.support.kube.recorded_pod import POD, restarted, running

FIRST, SECOND = identity(1), identity(2)
EXPIRED_S = 16
"""Seconds after the last renewal at which the next holder acquires an expired Lease."""


class WatchedHolder(LocalHolder):
    """A holder whose changes also appear in the watches."""

    def hold(self, holder, *, after_s=0.0):
        super().hold(holder, after_s=after_s)
        self.show_lease()

    def renew(self, *, after_s):
        self.spec["renewTime"] = (datetime.now(UTC) + timedelta(seconds=after_s)).isoformat()
        self.show_lease()

    def show_lease(self):
        self.kube.announce("leases", self.kube.leases["operator"])

    def restart(self):
        """Start the next container after a crash."""
        statuses = self.kube.pods[POD]["status"]["containerStatuses"]
        statuses[0] |= restarted(statuses[0]["lastState"], running(0, "c2"))
        self.show_pod()

    def crash(self, **fields):
        super().crash(**fields)
        self.show_pod()

    def show_pod(self):
        self.kube.announce("pods", self.kube.pods[POD])

    def delete_pod(self):
        self.kube.delete(POD)


@pytest.fixture
async def api():
    async with FakeKubeApi() as fake:
        yield fake


@pytest.fixture
def holder(api, monkeypatch):
    monkeypatch.setattr(proof, "SETTLED_S", 0.05)
    return WatchedHolder(api)


@contextlib.asynccontextmanager
async def releasing(api, *names):
    """Run the controllers of these Leases, and yield their manager."""
    client, manager = KubeClient(KubeClientConfig(api.url, "infra")), Manager()
    settings = SimpleNamespace(released_leases=[ReleasedLease("test", name, "test") for name in names])
    unused = dict.fromkeys(each.name for each in dataclasses.fields(Context))
    used = {"client": client, "manager": manager, "node": FakeNode()}
    used["replacement"] = ReplacementWatch(used["node"])
    feature.setup(feature_context(Context(**unused | used), settings))
    task = asyncio.create_task(manager.run())
    try:
        yield manager
    finally:
        task.cancel()
        await asyncio.wait([task])
        await client.close()


@pytest.fixture
async def leases(api, holder):
    async with releasing(api, "operator") as manager:
        found = manager.get(ReleasedLeases)
        found.manager, found.controller = manager, found._controllers[0]
        await api.until(lambda: api.watches == 2 and found.controller._holder.seen_running)
        yield found


def watched(leases):
    return {each.name for each in leases.manager._tasks if isinstance(each, ObjectWatch)}


def shown(leases):
    (status,) = leases.list().leases
    return status


async def test_lease_of_a_dead_holder_is_released_by_one_write(api, holder, leases):
    await leases._node.lead(5)
    holder.crash()
    await api.until(lambda: leases.released() == {"test/operator": 1})
    ((name, patch),) = api.patches
    assert name == "operator"
    assert patch["spec"] == {"holderIdentity": "", "leaseDurationSeconds": 1}
    assert patch["metadata"]["uid"] == "uid-lease"
    assert holder.spec["leaseTransitions"] == 3
    assert holder.spec["renewTime"]


async def test_event_shows_the_proof(api, holder, leases):
    await leases._node.lead(5)
    holder.crash(reason="OOMKilled")
    await api.until(lambda: api.events)
    (event,) = api.events.values()
    assert event["involvedObject"]["apiVersion"] == "coordination.k8s.io/v1"
    assert (event["reason"], event["type"]) == ("Released", "Normal")
    for named in (FIRST, "manager", "137", "OOMKilled"):
        assert named in event["message"]
    assert shown(leases).last.result == "released"


async def test_only_the_leader_of_the_agents_writes(api, holder, leases):
    async def looked():
        """The agent has read the pod, and has read something else after that."""
        before = len(api.requests)
        holder.show_pod()
        await api.until(lambda: ("GET", POD, 200) in api.requests[before:])
        holder.show_pod()
        await api.until(lambda: ("GET", "operator", 200) in api.requests[before + 2 :])

    holder.crash()
    await looked()
    assert not api.patches
    leases._node.quorum = False
    await leases._node.lead(5)
    await looked()
    assert not api.patches
    leases._node.quorum = True
    holder.show_pod()  # a read that was under way may already release the Lease, and then no further one follows
    await api.until(lambda: api.patches)
    await api.until(lambda: holder.spec["holderIdentity"] == "")


async def test_holder_that_renews_meanwhile_keeps_the_lease(api, holder, leases):
    """A write that was on its way when the pod was read."""
    await leases._node.lead(5)

    def renew(request, body):
        if request.method == "PATCH" and holder.spec["holderIdentity"] == FIRST:
            holder.hold(SECOND)

    api.before = renew
    holder.crash()
    await api.until(lambda: 409 in api.statuses("PATCH"))
    await api.until(lambda: leases.controller._holder.identity == SECOND)
    assert holder.spec["holderIdentity"] == SECOND
    assert leases.released() == {"test/operator": 0}


async def test_end_of_a_deleted_pod_is_taken_from_the_watch(api, holder, leases):
    await leases._node.lead(5)
    LocalHolder.crash(holder, over=True)
    holder.delete_pod()
    await api.until(lambda: holder.spec["holderIdentity"] == "")


async def test_pod_that_was_deleted_by_force_releases_nothing(api, holder, leases):
    await leases._node.lead(5)
    holder.delete_pod()
    await api.until(lambda: 404 in api.statuses("GET"))
    holder.hold(SECOND, after_s=EXPIRED_S)
    await api.until(lambda: leases.ran_out()["test/operator", "runs"] == 1)
    assert not api.patches


async def test_people_are_told_why_a_lease_ran_out(api, holder, leases):
    await leases._node.lead(5)
    holder.crash(exitCode=255)
    await api.until(lambda: leases.controller._history.refusal.reason == "unseen-end")
    doubt = leases.controller._history.refusal
    holder.hold(SECOND, after_s=EXPIRED_S)
    await api.until(lambda: api.events)
    (event,) = api.events.values()
    assert (event["reason"], event["type"]) == ("RanOut", "Warning")
    assert str(doubt) in event["message"]
    assert "manager" in str(doubt)
    assert leases.ran_out()["test/operator", "unseen-end"] == 1
    assert sum(leases.ran_out().values()) == 1
    assert shown(leases).last.result == "ran-out"


async def test_restart_does_not_hide_why_the_exit_was_refused(api, holder, leases, caplog):
    caplog.set_level("INFO", lease_controller.__name__)
    await leases._node.lead(5)
    leases.controller._holder.seen_running.clear()  # as for a holder that has only just acquired the Lease
    holder.crash()
    history = leases.controller._history
    await api.until(lambda: history.refusal.reason == "held-briefly")
    refusal = history.refusal
    holder.restart()
    await api.until(lambda: history._last_refusal.reason == "runs")
    holder.hold(SECOND, after_s=EXPIRED_S)
    await api.until(lambda: shown(leases).last)
    assert [key for key, count in leases.ran_out().items() if count] == [("test/operator", "held-briefly")]
    assert str(refusal) in shown(leases).last.why
    assert str(refusal) in caplog.text
    assert not api.patches


async def test_expiry_after_a_failed_write_shows_the_exit(api, holder, leases):
    await leases._node.lead(5)
    api.refuse = lambda request: 403 if request.method == "PATCH" else None
    holder.crash(reason="OOMKilled")
    await api.until(lambda: api.statuses("PATCH"))
    holder.hold(SECOND, after_s=EXPIRED_S)
    await api.until(lambda: shown(leases).last)
    assert shown(leases).last.result == "ran-out"
    assert "OOMKilled" in shown(leases).last.why


async def test_handover_between_two_reads_is_not_counted(api, holder, leases):
    """The agent last read the Lease 25 s ago. Only the watch has shown the renewals since then."""
    holder.renew(after_s=24)
    renewed = datetime.fromisoformat(holder.spec["renewTime"])
    await api.until(lambda: leases.controller._history._spec.renew_time == renewed)  # a read could overtake the watch
    await leases._node.lead(5)
    holder.hold("", after_s=25)
    holder.hold(SECOND, after_s=25)
    await api.until(lambda: shown(leases).holder == SECOND)
    assert not any(leases.ran_out().values())
    assert shown(leases).last is None


async def test_lease_that_its_holder_gives_up_is_not_counted(api, holder, leases):
    await leases._node.lead(5)
    holder.hold("")
    await api.until(lambda: leases.controller._holder is None)
    holder.hold(SECOND)
    await api.until(lambda: leases.controller._holder is not None)
    assert not any(leases.ran_out().values())
    assert not any(leases.released().values())


async def test_lost_response_of_a_release_is_counted(api, holder, leases):
    await leases._node.lead(5)

    def lose(request, body):
        api.lose_answers = request.method == "PATCH"

    api.before = lose
    holder.crash()
    await api.until(lambda: leases.released() == {"test/operator": 1})
    assert len(api.patches) == 1


async def test_holder_without_a_pod_is_a_problem(api, holder, leases, snapshot):
    for name in ("worker-1_5", "../../secrets/x", "a,metadata.namespace=b"):
        holder.hold(name)
        await api.until(lambda name=name: shown(leases).holder == name and shown(leases).problem)
        snapshot(shown(leases).problem)
    assert watched(leases) == {
        "operator",
        "worker-1",
    }  # the first pod is no longer watched, and invalid names never are


async def test_missing_lease_and_missing_right_are_problems(api, holder, leases, snapshot):
    api.announce("leases", api.leases.pop("operator"), "DELETED")
    await api.until(lambda: shown(leases).problem)
    snapshot(shown(leases).problem)
    api.refuse = lambda request: 403
    leases.controller.enqueue()
    await api.until(lambda: "releaseLeases" in (shown(leases).problem or ""))


async def test_status_shows_the_holder_until_the_lease_has_run_out(api, holder, leases):
    status = shown(leases)
    assert (status.holder, status.problem, status.advice) == (FIRST, None, None)
    assert status.since
    holder.spec["renewTime"] = (datetime.now(UTC) - timedelta(seconds=16)).isoformat()
    leases.controller.enqueue()
    await api.until(lambda: shown(leases).holder is None)


async def test_status_follows_renewals_between_two_reads(api, holder, leases):
    holder.spec["renewTime"] = (datetime.now(UTC) - timedelta(seconds=16)).isoformat()
    leases.controller.enqueue()
    await api.until(lambda: shown(leases).holder is None)
    api.refuse = lambda request: 503  # only the open watch can show the renewal
    holder.renew(after_s=0)
    await api.until(lambda: shown(leases).holder == FIRST)


async def test_new_leader_releases_a_lease_whose_holder_exited_earlier(api, holder, leases):
    holder.crash()
    await api.until(lambda: "in time" in str(leases.controller._history.refusal))
    await leases._node.lead(5)
    await api.until(lambda: leases.released() == {"test/operator": 1})


async def test_lease_that_is_deleted_before_the_write_is_no_failure(api, holder, leases):
    await leases._node.lead(5)
    api.before = lambda request, body: request.method == "PATCH" and api.leases.clear()
    holder.crash()
    await api.until(lambda: shown(leases).problem)
    metrics = leases.manager.metrics["lease"]
    assert (api.statuses("PATCH"), metrics.errors) == ([404], 0)
    assert metrics.count > 0


async def test_many_leases_share_a_few_connections_for_their_requests(api):
    ports = set()
    api.before = lambda request, body: (
        "watch" in request.query or ports.add(request.transport.get_extra_info("peername"))
    )
    async with releasing(api, *(f"lease{number}" for number in range(50))) as manager:
        await api.until(lambda: api.watches == 50 and manager.metrics["lease"].count == 50)
    assert len(ports) <= 6  # four workers, and two watches that list


async def test_nothing_runs_without_leases(api):
    async with releasing(api) as manager:
        assert manager.find(ReleasedLeases) is None
