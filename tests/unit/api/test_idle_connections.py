"""With only aiohttp's public API, a busy connection is not taken for idle, and a malformed body does nothing."""

import ast
import asyncio
import inspect
import re

import pytest
from aiohttp import web
from aiohttp.http_parser import HttpRequestParserPy

from raftq_k8s.api.connections import IDLE_ITERATIONS, MAX_HEADER_BYTES, Connection
from raftq_k8s.state.commands import PutKey
from raftq_k8s.transport.listener import IncomingConnection
from tests.support.waiting import until

PUT = b"PUT /v1/data/a HTTP/1.1\r\nHost: localhost\r\n"
LAST = b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
LARGE = b'"%s"' % (b"x" * MAX_HEADER_BYTES)


@pytest.fixture(autouse=True)
def no_grace(monkeypatch):
    monkeypatch.setattr("raftq_k8s.api.connections.HEADER_GRACE_S", 0)


@pytest.fixture
async def connect(api):
    """Open a connection, and return the client's reader and writer and the server's side."""
    writers = []

    async def connect():
        reader, writer = await asyncio.open_connection("127.0.0.1", api.port)
        writers.append(writer)
        await until(lambda: api.connections._open, "the connection", every_s=0)
        return reader, writer, *api.connections._open

    yield connect
    for writer in writers:
        writer.close()


async def let_idle_check_run():
    for _ in range(3 * IDLE_ITERATIONS):
        await asyncio.sleep(0)


@pytest.mark.parametrize("handler_class", [Connection, IncomingConnection])
def test_handlers_use_no_private_attributes_of_aiohttp(handler_class):
    nodes = ast.walk(ast.parse(inspect.getsource(handler_class)))
    names = {node.attr for node in nodes if isinstance(node, ast.Attribute)} | set(vars(handler_class))
    assert {name for name in names & set(dir(web.RequestHandler)) if re.match("_[a-z]", name)} == set()


async def test_large_body_is_not_taken_for_headers(connect, raftq):
    reader, writer, connection = await connect()
    connection.data_received(PUT + b"Content-Length: %d\r\n\r\n" % len(LARGE) + LARGE)
    await let_idle_check_run()
    writer.write(LAST)
    assert (await asyncio.wait_for(reader.read(), 10)).endswith(b"live\n")
    assert raftq.submitted == [PutKey("a", LARGE)]


async def test_rest_of_a_rejected_body_is_not_taken_for_headers(connect):
    reader, writer, connection = await connect()
    writer.write(b"POST /nothing HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % (2 * len(LARGE)))
    await asyncio.wait_for(reader.readuntil(b" 404 "), 10)
    for _ in range(2):
        connection.data_received(LARGE)
        await let_idle_check_run()
    writer.write(LAST)
    assert (await asyncio.wait_for(reader.read(), 10)).endswith(b"live\n")


async def test_half_closed_connection_stays_open_for_a_slow_request(connect, raftq, monkeypatch):
    monkeypatch.setattr(raftq, "read", lambda *_, **__: let_idle_check_run())
    reader, writer, _ = await connect()
    writer.write(2 * b"GET /v1/data HTTP/1.1\r\nHost: localhost\r\n\r\n")
    writer.write_eof()
    assert (await asyncio.wait_for(reader.read(), 10)).count(b"HTTP/1.1 200 ") == 2


async def test_half_closed_connection_stays_open_while_the_client_reads_slowly(connect, raftq):
    raftq.apply(PutKey("a", LARGE))
    reader, writer, connection = await connect()
    connection.pause_writing()
    writer.write(3 * b"GET /v1/data/a HTTP/1.1\r\nHost: localhost\r\n\r\n")
    writer.write_eof()
    await until(lambda: connection.has_ended, "the end of the requests", every_s=0)
    await let_idle_check_run()
    connection.resume_writing()
    assert (await asyncio.wait_for(reader.read(), 10)).count(LARGE) == 3


@pytest.mark.parametrize(("is_python_parser", "status"), [(False, b"408"), (True, b"400")])
async def test_malformed_chunk_does_nothing(connect, raftq, monkeypatch, is_python_parser, status):
    """Only aiohttp's Python parser reports the error to the reader of the body."""
    monkeypatch.setattr("raftq_k8s.api.connections.LINGERING_S", 0)
    if is_python_parser:
        monkeypatch.setattr("aiohttp.web_protocol.HttpRequestParser", HttpRequestParserPy)
    else:
        monkeypatch.setattr("raftq_k8s.api.http.BODY_TIMEOUT_S", 0.05)
    reader, _, connection = await connect()
    connection.data_received(PUT + b"Transfer-Encoding: chunked\r\n\r\n1\r\n1\r\n")
    await until(lambda: connection._body is not None, "the handler to read the body", every_s=0)
    connection.data_received(b"zz\r\n")
    connection.data_received(b"0\r\n\r\n")
    assert (await asyncio.wait_for(reader.read(), 10)).startswith(b"HTTP/1.1 %s " % status)
    assert raftq.submitted == []
