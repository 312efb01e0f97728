import asyncio
import selectors
import socket
from contextlib import ExitStack, closing

import pytest

from raftq_k8s.proxy.poller import READABLE, SOCKETS_PER_TURN, GroupedSelector, SystemPoller


@pytest.fixture
def pairs():
    with ExitStack() as stack:
        yield [[stack.enter_context(each) for each in socket.socketpair()] for _ in range(3 * SOCKETS_PER_TURN)]


async def test_busy_sockets_take_turns_with_each_other_and_with_the_event_loop(pairs):
    served = []
    with closing(SystemPoller()) as poller:
        for watched, peer in pairs:
            peer.send(b"x")
            poller.watch(watched.fileno(), READABLE, lambda _, watched=watched: served.append(watched))
        while (before := len(served)) < len(pairs):
            await asyncio.sleep(0)
            assert len(served) - before <= SOCKETS_PER_TURN
    assert len(set(served)) == len(pairs)


async def test_hang_up_of_a_paused_socket_does_not_keep_the_proxy_busy(pairs):
    (watched, peer), events = pairs[0], []
    with closing(SystemPoller()) as poller:
        poller.watch(watched.fileno(), 0, events.append)
        peer.close()
        for _ in range(10):
            await asyncio.sleep(0)
    assert len(events) == 1


def test_selector_for_windows_finds_ready_sockets_in_every_group(pairs, monkeypatch):
    monkeypatch.setattr(GroupedSelector, "GROUP_SIZE", 5)
    with GroupedSelector() as selector:
        for number, (watched, _) in enumerate(pairs):
            selector.register(watched, selectors.EVENT_READ, number)
        for number in 0, 7, len(pairs) - 1:
            pairs[number][1].send(b"x")
        assert [key.data for key, _ in selector.select()] == [0, 7, len(pairs) - 1]
