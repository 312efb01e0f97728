"""Tests how the benchmark of stalled clients counts the proxy's memory, and how it treats closed connections."""

import socket
import sys
from contextlib import ExitStack

import pytest

from benchmarks.proxy.crowd import Crowd, Flow
from benchmarks.proxy.pressure import PAUSED, STALLED, StalledMemory
from benchmarks.proxy.usage import Memory, charged_bytes


def test_socket_memory_includes_the_backlog_but_not_the_limits_of_the_buffers():
    listing = """\
State Recv-Q Send-Q Local Address:Port Peer Address:Port Process
ESTAB 7      9      192.0.2.1:20000    198.51.100.1:40000
\t skmem:(r1,rb131072,t64,tb87040,f20,w300,o8,bl4000,d5)
FIN-WAIT-1 0 9      192.0.2.1:20000    198.51.100.1:40002
\t skmem:(r0,rb131072,t0,tb87040,f0,w50000,o0,bl0,d0)
"""
    assert charged_bytes(listing) == 54_321


@pytest.mark.parametrize(("paused_mib", "upload", "meets_goal"), [(400, 1, True), (480, 1, False), (400, 0, False)])
def test_stall_misses_its_goal_if_any_phase_exceeds_the_limit_or_the_further_client_starves(
    paused_mib, upload, meets_goal
):
    peaks = {PAUSED: Memory(50, paused_mib, 900), STALLED: Memory(100, 100, 900)}
    stall = StalledMemory("situation", peaks, 0, {Flow.DOWNLOAD: 1, Flow.UPLOAD: upload}, [])
    assert stall.meets_goal == meets_goal


@pytest.mark.skipif(sys.platform != "linux", reason="the benchmark uses epoll")
@pytest.mark.parametrize("flow", Flow)
def test_crowd_keeps_transferring_when_one_connection_is_closed(flow):
    with ExitStack() as stack:
        pairs = [[stack.enter_context(each) for each in socket.socketpair()] for _ in range(2)]
        clients, servers = zip(*pairs, strict=True)
        clients[0].shutdown(socket.SHUT_RDWR)
        crowd = Crowd(clients, servers)
        clients[1].send(b"up")
        servers[1].send(b"down")
        closed, working = crowd.transfer(flow, 0.2)[:2]
    assert closed == 0
    assert working > 0
