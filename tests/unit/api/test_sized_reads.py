"""How much the server reads before a handler asks for it, with uvloop and with the event loop of asyncio."""

import asyncio
import contextlib
from unittest.mock import Mock

import pytest
import uvloop

from raftq_k8s.api.auth import Access
from raftq_k8s.api.connections import Connection
from raftq_k8s.api.http import Route, Router
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpApi
from raftq_k8s.api.sized_reads import SMALL_READ_BYTES, ReadBudget, SizedReads
from tests.support.agents.http_tls import SERVER_NAME, HttpCertificate
from tests.support.api.fake_raftq import FakeRaftq
from tests.support.waiting import until

BODY = b'"%s"' % (b"x" * 300_000)
LARGEST_SMALL_PIECE_BYTES = 2 * SMALL_READ_BYTES
"""A small read can complete a TLS record that the previous read began."""


@pytest.fixture(params=[asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def run(request):
    return request.param


@pytest.fixture(params=[False, True], ids=["plain", "tls"])
def is_tls(request):
    return request.param


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    return HttpCertificate(tmp_path_factory.mktemp("tls"))


@pytest.fixture
def pieces(monkeypatch):
    """The sizes of the pieces of data that the server's connections receive."""
    sizes = []
    receive = Connection.data_received

    def record(connection, data):
        sizes.append(len(data))
        receive(connection, data)

    monkeypatch.setattr(Connection, "data_received", record)
    return sizes


@pytest.fixture
def serving(certificate, is_tls):
    """Serve the API, and `handler` as `/wait`. Yield the API and a function that sends a request."""

    @contextlib.asynccontextmanager
    async def serving(handler=None):
        api = HttpApi(FakeRaftq(), "127.0.0.1", 0, parts=AgentParts(http_tls=certificate.load()))
        api._router = Router([*api.routes, Route("PUT", "/wait", Access.READ, handler, takes_body=True)])
        tls = {"ssl": certificate.client_context(), "server_hostname": SERVER_NAME} if is_tls else {}

        async def put(path, body=BODY):
            reader, writer = await asyncio.open_connection("127.0.0.1", api.port, **tls)
            stack.callback(lambda: writer.transport.abort())  # a writer that is collected closes its socket
            writer.write(b"PUT %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % (path, len(BODY)) + body)
            return reader, writer

        async with asyncio.timeout(60), contextlib.AsyncExitStack() as stack:
            await api.start()
            stack.push_async_callback(api.close)
            yield api, put

    return serving


def test_little_of_a_body_is_read_until_the_handler_asks_for_it(run, serving):
    async def main():
        received = asyncio.get_running_loop().create_future()

        async def wait(request):
            await until(lambda: request.content.total_bytes, "the body to begin", every_s=0)
            for _ in range(20):
                await asyncio.sleep(0)
            received.set_result(request.content.total_bytes)
            raise ConnectionAbortedError

        async with serving(wait) as (_, put):
            await put(b"/wait")
            assert await received <= LARGEST_SMALL_PIECE_BYTES

    run(main())


@pytest.mark.parametrize("path", [b"/v1/data/a", b"/nothing"], ids=["read", "discarded"])
def test_body_is_read_in_large_pieces_beside_stalled_uploads(run, serving, pieces, path):
    async def main():
        async with serving() as (_, put):
            for _ in range(20):
                await put(b"/v1/data/stalled", BODY[:100_000])
            await until(lambda: sum(pieces) > 20 * 100_000, "the first parts of the bodies")
            pieces.clear()
            await put(path)
            await until(lambda: sum(pieces) > len(BODY), "the body")
            assert max(pieces) > LARGEST_SMALL_PIECE_BYTES

    run(main())


def test_sockets_take_turns_when_many_have_much_to_read(run, serving, monkeypatch):
    monkeypatch.setattr("raftq_k8s.api.sized_reads.TURN_BYTES", 2 * SMALL_READ_BYTES)
    monkeypatch.setattr("raftq_k8s.api.sized_reads.LARGE_READ_BYTES", SMALL_READ_BYTES)
    read = SizedReads.buffer_updated
    bytes_by_turn = [0]

    def record(reads, nbytes):
        bytes_by_turn[-1] += nbytes
        read(reads, nbytes)

    async def main():
        async with serving() as (_, put):
            streams = [await put(b"/v1/data/a", b"") for _ in range(10)]
            for _, writer in streams:
                writer.write(BODY)
            responses = asyncio.gather(*(reader.readline() for reader, _ in streams))
            while not responses.done():
                bytes_by_turn.append(0)
                await asyncio.sleep(0)
            assert all(line.startswith(b"HTTP/1.1 20") for line in responses.result())

    monkeypatch.setattr(SizedReads, "buffer_updated", record)
    run(main())
    assert max(bytes_by_turn) < 8 * SMALL_READ_BYTES


async def test_last_of_many_busy_sockets_gets_as_much_as_the_first():
    budget, sockets = ReadBudget(), [Mock() for _ in range(40)]
    for _ in range(2):
        sizes = []
        for socket in sockets:
            sizes.append(len(budget.buffer(is_for_body=True)))
            budget.count_read(socket, sizes[-1])
        await asyncio.sleep(0)
    assert sizes[-1] == sizes[0] > SMALL_READ_BYTES
