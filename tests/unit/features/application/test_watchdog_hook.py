import asyncio
import json
import os
import socket

import pytest

from raftq_k8s.features.application.hooks import HookFailed, RoleNotice
from raftq_k8s.features.application.watchdog_hook import WatchdogHook
from raftq_k8s.features.lease import LeaseDeadlines
from raftq_k8s.util.boottime import boottime
from raftq_k8s.wrapper.watchdog import PACKET_BYTES


async def test_orders_after_a_restart_have_higher_numbers():
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    notice, lease = (
        RoleNotice("leader", 7, "raftq-0", None, None),
        LeaseDeadlines(7, boottime() + 1e4, boottime() + 2e4),
    )

    async def next_value(name):
        """Return the field `name` of the next order in which that field is not 0."""
        while not (order := json.loads(await asyncio.to_thread(theirs.recv, PACKET_BYTES))).get(name):
            pass
        return order[name]

    async def one_start():
        command = WatchdogHook(os.dup(ours.fileno()), 1000.0, lambda term: None)
        await command.stop(notice)
        starting = asyncio.create_task(command.start(notice, lease))
        orders = await next_value("stop"), await next_value("start")
        starting.cancel()
        await asyncio.gather(starting, return_exceptions=True)
        asyncio.get_running_loop().remove_reader(command._socket)
        return orders

    (former_stop, former_start), (later_stop, later_start) = await one_start(), await one_start()
    assert later_stop > former_stop
    assert later_start > former_start


async def test_command_that_cannot_be_executed_is_named(caplog):
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    exits = []
    command = WatchdogHook(ours.detach(), 1000.0, exits.append)
    lease = LeaseDeadlines(7, boottime() + 1e4, boottime() + 2e4)
    starting = asyncio.create_task(command.start(RoleNotice("leader", 7, "raftq-0", None, None), lease))
    order = json.loads(await asyncio.to_thread(theirs.recv, PACKET_BYTES))
    report = {"start": order["start"], "running": False, "exit": 126, "asked": False}
    theirs.send(json.dumps(report | {"error": "worker: Permission denied"}).encode())
    with pytest.raises(HookFailed, match="126"):
        await starting
    assert exits == [7]
    assert caplog.messages == ["raftq run: worker: Permission denied"]
    theirs.close()
    asyncio.get_running_loop().remove_reader(command._socket)
    command._socket.close()
