"""A forwarder of the proxy between clients and applications that a test plays, with real sockets."""

import asyncio
import socket
import struct
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from raftq_k8s.proxy.forwarder import Destination, Forwarder
from raftq_k8s.proxy.memory import SharedMemory
from raftq_k8s.proxy.memory_rules import DEFAULT_LIMIT_BYTES, RESERVED_CONNECTIONS, Budget
from raftq_k8s.proxy.poller import GroupedSelector, LoopPoller, SystemPoller, new_event_loop
from raftq_k8s.proxy.slots import ConnectionSlots
from raftq_k8s.transport.dialer import HostPort
from tests.support import timeouts
from tests.support.waiting import until

A, B, DOWN = (Destination(name, (f"127.0.0.{number}",)) for number, name in enumerate("abc", start=11))
NEVER_S = 3600
BUDGET = Budget.within(DEFAULT_LIMIT_BYTES, RESERVED_CONNECTIONS)
SYSTEMS = {
    "linux": (new_event_loop, SystemPoller),
    "other": (lambda: asyncio.SelectorEventLoop(GroupedSelector()), LoopPoller),
}
"""The event loop and the poller that the proxy uses on Linux, and on other systems such as Windows."""


class Scene(ExitStack):
    """A forwarder, and applications on the hosts A and B. The test plays both ends of each connection."""

    async def start(self, poller, wait_s=NEVER_S, close_after_s=0, limit=10, own_ports=(), hosts=(A, B)):
        self.port, self.events, self.arrivals = 0, [], {}
        self.poller = poller
        self.callback(poller.close)
        for host in hosts:
            await self.start_application(host)
        self.slots = ConnectionSlots(limit)
        self.memory = SharedMemory(BUDGET, self.slots.relays, limit)
        self.forwarder = Forwarder(
            self.port,
            wait_s=wait_s,
            close_after_s=close_after_s,
            slots=self.slots,
            memory=self.memory,
            poller=poller,
            own_ports=own_ports,
            report=self.events.append,
            doctor="raftq doctor",
        )
        self.lead = self.forwarder.set_destination
        self.entry = self.forwarder.listen(HostPort("127.0.0.1", 0))
        self.callback(self.forwarder.close)

    async def start_application(self, host):
        self.arrivals[host] = asyncio.Queue()
        server = await asyncio.start_server(partial(self._arrive, host), host.addresses[0], self.port)
        self.port = server.sockets[0].getsockname()[1]
        self.callback(server.close)

    def _arrive(self, host, reader, writer):
        self.callback(writer.close)
        self.arrivals[host].put_nowait((reader, writer))

    async def connect(self):
        before = self.forwarder.accepted
        reader, writer = await asyncio.open_connection(*self.entry)
        self.callback(writer.close)
        await until(lambda: self.forwarder.accepted > before)
        return reader, writer

    async def connect_to(self, host):
        """Make `host` the leader. Return the reader and the writer of a new client, and those of the application."""
        self.lead(host)
        before = set(self.slots.relays)
        ends = *await self.connect(), *await self.arrivals[host].get()
        await until(lambda: self.slots.relays - before)
        return ends

    async def connect_sockets(self):
        """Return the non-blocking sockets of a new client and of its application, which read only when told to."""
        self.lead(DOWN)
        before = set(self.slots.relays)
        with socket.create_server((DOWN.addresses[0], self.port)) as listener:
            client = self.enter_context(socket.create_connection(self.entry))
            await until(lambda: self.slots.relays - before, every_s=0)
            application = self.enter_context(listener.accept()[0])
        for each in client, application:
            each.setblocking(False)
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return client, application

    def stay_silent(self, seconds):
        """Let time pass for the connections."""
        self.slots.sweep(0)
        self.slots.sweep(seconds)

    async def reaches(self, *phases):
        await until(lambda: sorted(each.phase for each in self.slots.relays) == sorted(phases), f"the phases {phases}")


def play(steps, system="linux", **options):
    new_loop, new_poller = SYSTEMS[system]

    async def main():
        errors = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        async with asyncio.timeout(timeouts.CONDITION_S):
            with Scene() as scene:
                await scene.start(new_poller(), **options)
                await steps(scene)
        assert (scene.slots.open, errors) == (0, [])

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(main())


def scenario(systems=SYSTEMS, **options):
    """Turn a coroutine function that takes a `Scene` into a test for each system."""

    def decorate(steps):
        @pytest.mark.parametrize("system", systems)
        def test(system):
            play(steps, system, **options)

        return test

    return decorate


async def rest(reader):
    with suppress(ConnectionError):
        return await reader.read()
    return b""


def reset(connection):
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


async def read_to_end(connection):
    """Return the remaining bytes of a non-blocking socket, and whether a reset ended them."""
    data = b""
    while True:
        try:
            chunk = connection.recv(1 << 20)
        except BlockingIOError:
            await asyncio.sleep(0.001)
        except ConnectionResetError:
            return data, True
        else:
            if not chunk:
                return data, False
            data += chunk


async def fill(sender):
    """Send a counting pattern until nothing more is accepted. Return what was sent."""
    pattern, sent, refusals = bytes(range(251)) * 1000, bytearray(), 0
    while refusals < 50:
        try:
            part = pattern[len(sent) % 251 :]
            sent += part[: sender.send(part)]
            refusals = 0
        except BlockingIOError:
            refusals += 1
        await asyncio.sleep(0)
    return bytes(sent)
