"""An interrupted transfer frees what it held without the garbage collector, which a quiet agent rarely runs."""

import asyncio
import socket
import struct

import pytest
import uvloop

from raftq_k8s.api import events, http
from raftq_k8s.api.server import HttpApi
from raftq_k8s.state.commands import PutKey
from tests.support.api.fake_raftq import FakeRaftq
from tests.support.memory import without_collector
from tests.support.waiting import until

INTERRUPTIONS = 10
VALUE_BYTES = 500_000
KEYS = 2
_BODY_START = b"Content-Length: %d\r\n\r\n%s" % (2 * VALUE_BYTES, b" " * VALUE_BYTES)
TRANSFERS = {
    "document": ("GET /v1/data", b"\r\n"),
    "value": ("GET /v1/data/key-0", b"\r\n"),
    "listing": ("GET /v1/data?prefix=key", b"\r\n"),
    "backup": ("GET /v1/snapshot", b"\r\n"),
    "watch": ("GET /v1/events?after={before}", b"\r\n"),
    "write": ("PUT /v1/data/key-0", _BODY_START),
    "upload": ("POST /v1/upload", _BODY_START),
}


def rewrite(raftq):
    for key in range(KEYS):
        raftq.apply(PutKey(f"key-{key}", b'"%s"' % (b"x" * VALUE_BYTES)))
    raftq.set_status(applied_index=raftq.state.document.applied_index)


async def interrupt(api, request, ending):
    """Begin a transfer, and give it up while the server waits for the client."""
    loop = asyncio.get_running_loop()
    with socket.socket() as client:
        client.setblocking(False)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        await loop.sock_connect(client, ("127.0.0.1", api.port))
        [connection] = await until(lambda: api.connections._open, "the connection")
        connection.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        await loop.sock_sendall(client, request)
        if ending == "timeout":
            await until(lambda: not api.connections or api._problems.pop("body-timeout", 0), "the server to give up")
        else:
            await until(lambda: connection.writing_paused or connection._body, "the server to wait")
        if ending == "reset":
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        elif ending == "close":  # with unread data, closing alone would be a reset
            client.shutdown(socket.SHUT_WR)
            await until(lambda: connection.has_ended, "the server to see the end")
    await until(lambda: not api.connections, "the end of the connection")


@pytest.mark.parametrize("ending", ["close", "reset", "timeout"])
@pytest.mark.parametrize("transfer", TRANSFERS)
def test_interrupted_transfer_frees_its_data(transfer, ending, monkeypatch):
    if ending == "timeout":
        monkeypatch.setattr(http, "SLOWEST_CLIENT_BYTES_PER_S", 1 << 40)
        for module, name in ((http, "RESPONSE_GRACE_S"), (events, "RESPONSE_GRACE_S"), (http, "BODY_TIMEOUT_S")):
            monkeypatch.setattr(module, name, 0.02)

    async def scenario():
        raftq = FakeRaftq()
        api = HttpApi(raftq, "127.0.0.1", 0)
        await api.start()
        line, rest = TRANSFERS[transfer]
        with without_collector() as held_bytes:
            for _ in range(INTERRUPTIONS):
                head = f"{line} HTTP/1.1\r\nHost: localhost\r\n".format(before=raftq.state.document.revision)
                rewrite(raftq)
                await interrupt(api, head.encode() + rest, ending)
            await api.close()
            raftq.state = FakeRaftq().state
            assert held_bytes() < VALUE_BYTES

    uvloop.run(scenario())
