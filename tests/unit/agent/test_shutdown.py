"""Shutdown steps with a fake node."""

import asyncio
from copy import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from raftq_k8s.agent.shutdown import Shutdown, ShutdownTimeouts, is_needed_for_quorum, must_delay_exit
from raftq_k8s.kube.errors import KubeForbidden
from raftq_k8s.node.errors import NotStarted
from raftq_k8s.node.status import UNSTARTED
from tests.support.waiting import until

LONG = ShutdownTimeouts(quorum=5.0, transfer=5.0, route=5.0, settle=5.0)


def seen_by_a(*connected, voters=("a", "b", "c")):
    return replace(UNSTARTED, member="a", voters=voters, connected=connected)


class FakeNode:
    """The node and its handover controller. A leader's transfer to `successor` ends at the first poll."""

    def __init__(self, successor, *, leader="a", connected=("b", "c")):
        self.successor, self.leader, self.connected = successor, leader, connected
        self.calls = []
        self.is_transferring = False
        self.stop_fails = self.release_fails = None
        self.promotion = None
        """An event that is set when the open promotion, if any, has been undone."""
        self.routed = []
        """Whether the Services route to the successor, at each question."""

    def status(self):
        return replace(seen_by_a(*self.connected), leader=self.leader)

    def set_eligible(self, eligible):
        self.calls.append(f"eligible: {eligible}")

    def drain(self):
        self.calls.append("drained")

    def shutdown(self, timeouts=LONG):
        async def release():
            if self.release_fails is not None:
                raise self.release_fails
            self.calls.append("routes released")

        async def sleep(seconds):
            self.calls.append("transfer" if seconds == 0.02 else f"sleep {seconds:g}")
            if self.calls[-1] == "transfer" and self.successor is not None:
                self.leader, self.is_transferring = self.successor, False
            await asyncio.sleep(0)

        async def stop_application():
            if self.stop_fails is not None:
                raise self.stop_fails
            self.calls.append("application stopped")

        async def wait_promotion_undone():
            if self.promotion is not None:
                self.calls.append("promotion awaited")
                await self.promotion.wait()

        async def is_routed_to(successor):
            self.calls.append(f"routed to {successor}?")
            answer = self.routed.pop(0) if self.routed else True
            if isinstance(answer, Exception):
                raise answer
            return answer

        def redirect_clients():
            self.calls.append("clients redirected")

        return Shutdown(
            self,
            timeouts,
            redirect_clients=redirect_clients,
            handover=self,
            application=SimpleNamespace(shut_down=stop_application, wait_promotion_undone=wait_promotion_undone),
            operator=SimpleNamespace(
                release_routes=release,
                routes=SimpleNamespace(route_only_to=is_routed_to),
                readiness=SimpleNamespace(pod=lambda name: None),
            ),
            sleep=sleep,
        )


async def test_shutdown_steps_of_a_leader_are_in_order():
    node = FakeNode("b")
    await node.shutdown().run("asked")
    assert node.calls == [
        "clients redirected",
        "drained",
        "application stopped",
        "eligible: False",
        "transfer",
        "routes released",
        "routed to b?",
        "sleep 5",
    ]


async def test_without_kubernetes_and_application_the_member_is_only_drained():
    node = FakeNode(None, leader="b")
    timeouts = ShutdownTimeouts(quorum=0, transfer=5, route=5, settle=0)
    shutdown = Shutdown(node, timeouts, redirect_clients=lambda: None, handover=node, application=None, operator=None)
    await shutdown.run("asked")
    assert node.calls == ["drained", "eligible: False"]


async def test_follower_waits_for_no_transfer():
    node = FakeNode(None, leader="b")
    await node.shutdown().run("asked")
    assert node.calls[-3:] == ["eligible: False", "routes released", "sleep 5"]


async def test_member_whose_node_has_stopped_still_releases_its_routes():
    node = FakeNode(None, leader=None)
    node.set_eligible = Mock(side_effect=NotStarted("stopped"))
    await node.shutdown().run("asked")
    assert node.calls[-2:] == ["routes released", "sleep 5"]


async def test_leader_that_has_stepped_down_waits_until_the_successor_is_known():
    node = FakeNode("b", leader=None)
    node.is_transferring = True
    await node.shutdown().run("asked")
    assert node.calls[-4:] == ["transfer", "routes released", "routed to b?", "sleep 5"]


async def test_shutdown_ends_if_nobody_takes_over_in_time():
    node = FakeNode(None)
    async with asyncio.timeout(5):
        await node.shutdown(ShutdownTimeouts(quorum=0, transfer=0.01, route=0, settle=0)).run("asked")
    assert node.calls[-2:] == ["routes released", "sleep 0"]


async def test_shutdown_continues_if_the_application_cannot_be_stopped(caplog):
    node = FakeNode("b")
    node.stop_fails = RuntimeError("a hook is broken")
    await node.shutdown().run("asked")
    assert node.calls[-4:] == ["transfer", "routes released", "routed to b?", "sleep 5"]
    assert [record.exc_info[1] for record in caplog.records if record.levelname == "ERROR"] == [node.stop_fails]


async def test_transfer_is_not_awaited_without_connected_voters():
    node = FakeNode(None, connected=())
    await node.shutdown().run("asked")
    assert "transfer" not in node.calls


async def test_shutdown_waits_while_the_others_have_no_quorum():
    node = FakeNode(None, leader="b", connected=("b",))
    waiting = asyncio.create_task(node.shutdown().run("asked"))
    await until(lambda: node.calls.count("sleep 0.1") >= 3, "three checks of the quorum", every_s=0)
    assert not {"application stopped", "eligible: False"} & set(node.calls)  # no other member may be electable
    assert "drained" in node.calls
    node.connected = ("b", "c")
    await waiting
    assert node.calls[-2:] == ["routes released", "sleep 5"]


async def test_leader_that_handed_over_during_the_wait_for_a_quorum_waits_for_the_routes():
    node = FakeNode(None, leader="b", connected=("b",))
    node.leader = "a"
    steps = node.shutdown().begin("asked")
    await until(lambda: "drained" in node.calls, "the wait for a quorum", every_s=0)
    node.leader, node.connected = "b", ("b", "c")
    await steps
    assert node.calls[-2:] == ["routed to b?", "sleep 5"]


async def test_wait_for_a_quorum_is_limited():
    node = FakeNode(None, leader="b", connected=("b",))
    async with asyncio.timeout(5):
        await node.shutdown(ShutdownTimeouts(quorum=0.01, transfer=1, route=0, settle=0)).run("asked")


async def test_exit_does_not_wait_again_after_the_time_for_a_quorum_is_used_up():
    node = FakeNode(None, leader="b", connected=("b",))
    shutdown = node.shutdown(ShutdownTimeouts(quorum=0.01, transfer=1, route=0, settle=0))
    await shutdown.run("asked")
    node.calls.clear()
    await shutdown.wait_before_exit()
    assert node.calls == []


async def test_exit_checks_the_quorum_after_the_wait_for_an_open_promotion():
    node = FakeNode("b")
    node.promotion = asyncio.Event()
    shutdown = node.shutdown()
    await shutdown.run("asked")
    exiting = asyncio.create_task(shutdown.wait_before_exit())
    await until(lambda: node.calls[-1] == "promotion awaited", "the wait for the promotion", every_s=0)
    node.connected = ("b",)
    node.promotion.set()
    await until(lambda: node.calls[-1] == "sleep 0.1", "the wait for a quorum", every_s=0)
    node.connected = ("b", "c")
    await exiting


async def test_exit_waits_for_a_second_missing_voter_after_the_first_has_returned():
    node = FakeNode(None, leader="b", connected=("b",))
    shutdown = node.shutdown()
    steps = shutdown.begin("asked")
    await until(lambda: "sleep 0.1" in node.calls, "the first wait", every_s=0)
    node.connected = ("b", "c")
    await steps
    node.connected = ("c",)
    exiting = asyncio.create_task(shutdown.wait_before_exit())
    await until(lambda: node.calls[-1] == "sleep 0.1", "the second wait", every_s=0)
    node.connected = ("b", "c")
    await exiting


@pytest.mark.parametrize(
    ("voters", "terminating", "disconnected", "waiting"),
    [
        (3, {2}, set(), set()),
        (3, {1, 2}, set(), {2}),
        (3, {1, 2}, {2}, {1}),
        (3, {1, 2}, {0}, {1, 2}),
        (3, {2}, {0, 1}, set()),
        (3, {0, 1, 2}, {0}, set()),
        (2, {1}, set(), set()),
        (5, {3, 4}, set(), set()),
        (5, {1, 2, 3, 4}, set(), {3, 4}),
    ],
)
def test_just_enough_terminating_voters_delay_their_exit(voters, terminating, disconnected, waiting):
    def names(ordinals):
        return tuple(f"raftq-{ordinal}" for ordinal in ordinals)

    status = seen_by_a(*names(set(range(voters)) - disconnected), voters=names(range(voters)))
    views = [replace(status, member=name) for name in names(terminating - disconnected)]
    assert {view.member for view in views if must_delay_exit(view, names(terminating))} == set(names(waiting))


async def test_concurrent_requests_share_one_shutdown():
    node = FakeNode("b")
    shutdown = node.shutdown()
    gave_up = asyncio.create_task(shutdown.run("drained"))
    await asyncio.sleep(0)
    gave_up.cancel()
    await asyncio.gather(shutdown.run("signalled"), shutdown.run("signalled again"))
    assert node.calls.count("clients redirected") == node.calls.count("routes released") == 1


async def test_cancelled_shutdown_skips_the_remaining_steps():
    node = FakeNode(None)
    shutdown = node.shutdown()
    steps = shutdown.begin("asked")
    await asyncio.sleep(0)
    await shutdown.cancel()
    assert steps.cancelled()
    assert node.calls[-1] == "transfer"


@pytest.mark.parametrize(
    ("connected", "voters", "is_needed"),
    [
        (("b", "c"), ("a", "b", "c"), False),
        (("b",), ("a", "b", "c"), True),
        (("a", "b"), ("a", "b", "c"), True),
        ((), ("a", "b", "c"), False),  # there is no quorum to lose
        ((), ("a",), False),
        (("b",), ("a", "b"), False),
        (("b", "c"), ("a", "b", "c", "d", "e"), True),
        (("b", "c", "d"), ("a", "b", "c", "d", "e"), False),
        (("b",), ("b", "c", "d"), False),  # it does not vote
    ],
)
def test_member_is_needed_if_its_vote_makes_the_quorum(connected, voters, is_needed):
    assert is_needed_for_quorum(seen_by_a(*connected, voters=voters)) is is_needed


async def test_requests_are_forwarded_even_if_the_label_cannot_be_removed():
    node = FakeNode("b")
    node.release_fails = ValueError("unexpected response")
    await node.shutdown().run("asked")
    assert node.calls[-3:] == ["transfer", "routed to b?", "sleep 5"]


async def test_shutdown_waits_until_services_route_to_the_successor():
    node = FakeNode("b")
    node.routed = [False, False]
    await node.shutdown().run("asked")
    assert node.calls[-6:] == ["routed to b?", "sleep 0.1"] * 2 + ["routed to b?", "sleep 5"]


async def test_wait_for_services_is_limited(caplog):
    node = FakeNode("b")
    node.routed = [False] * 1_000_000
    await node.shutdown(ShutdownTimeouts(quorum=0, transfer=5, route=0.01, settle=0)).run("asked")
    assert node.calls[-1] == "sleep 0"
    assert [record.args for record in caplog.records if record.levelname == "WARNING"] == [("b",)]


async def test_missing_right_to_read_services_does_not_delay_the_shutdown():
    node = FakeNode("b")
    node.routed = [KubeForbidden("403")]
    await node.shutdown().run("asked")
    assert node.calls[-2:] == ["routed to b?", "sleep 5"]


@pytest.mark.parametrize("quorum_s", [0, 0.01])
async def test_wait_for_a_quorum_is_announced_only_if_it_is_enabled(quorum_s, caplog):
    node = FakeNode(None, leader="b", connected=("b",))
    await node.shutdown(ShutdownTimeouts(quorum=quorum_s, transfer=1, route=0, settle=0)).run("asked")
    (warning,) = (record for record in caplog.records if record.levelname == "WARNING")
    assert warning.args == ((quorum_s,) if quorum_s else ())
