"""Tests of the load generator, arguments and exit codes of `raftq bench`. Performance itself is not tested."""

import asyncio
import contextlib
import json
import re
import socket

import pytest

from raftq_k8s.cli.app import run
from raftq_k8s.cli.bench import BenchRequest, LoadFailed, Server, fill, load

REQUESTS = [BenchRequest("PUT", f"/v1/data/key-{number}", f'"value {number}"') for number in range(50)]


class SmallServer:
    """Answers every request with the same status, and records the requests."""

    def __init__(self, status: bytes = b"200 OK") -> None:
        self._status = status
        self.requests: list[tuple[str, str, bytes]] = []
        """The request line, Authorization header and body of each request."""

    async def __aenter__(self) -> Server:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        return Server("127.0.0.1", self._server.sockets[0].getsockname()[1], "Bearer secret")

    async def __aexit__(self, *_: object) -> None:
        self._server.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            await self._answer_requests(reader, writer)

    async def _answer_requests(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while head := await reader.readuntil(b"\r\n\r\n"):
            line, *lines = head.decode().split("\r\n")
            headers = dict(each.split(": ", 1) for each in lines if each)
            body = await reader.readexactly(int(headers.get("Content-Length", "0")))
            self.requests.append((line, headers.get("Authorization", ""), body))
            writer.write(b"HTTP/1.1 " + self._status + b"\r\nContent-Length: 2\r\n\r\n")
            await writer.drain()
            writer.write(b"{}")  # a response may arrive in several chunks


async def test_fill_sends_every_request_once():
    server = SmallServer()
    async with server as address:
        await fill(address, REQUESTS)
    assert sorted(server.requests) == sorted(
        (f"PUT {request.path} HTTP/1.1", "Bearer secret", request.body.encode()) for request in REQUESTS
    )


async def test_fill_reports_refused_requests():
    async with SmallServer(b"401 Unauthorized") as address:
        with pytest.raises(LoadFailed, match="check the API token"):
            await fill(address, REQUESTS)


async def test_load_counts_answers_and_failures():
    """The measurement finishes after the last request, without waiting for `seconds`."""
    async with SmallServer() as address:
        result = await load(address, REQUESTS, clients=4, seconds=60.0)
    assert result.per_second > 0
    assert 0 < result.p50_ms <= result.p99_ms
    assert result.failed == 0
    async with SmallServer(b"503 Service Unavailable") as address:
        assert (await load(address, REQUESTS, clients=4, seconds=60.0)).failed > 0


def test_unreachable_server_may_be_tried_again(capsys, closed_address):
    assert run(["bench", "puts", "--server", f"http://{closed_address}"]) == 3
    output, error = capsys.readouterr()
    assert output == ""
    assert re.fullmatch(rf"raftq: .*{re.escape(closed_address)}\b.*Connection refused.*\n", error)


def test_unknown_host_is_reported_in_words(capsys, monkeypatch):
    def unknown(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    assert run(["bench", "puts", "--server", "http://nobody:7480"]) == 3
    assert re.search("nobody:7480.*Name or service not known", capsys.readouterr().err)


async def test_token_may_come_from_the_environment(monkeypatch):
    monkeypatch.setenv("RAFTQ_TOKEN", "of-the-shell\r\n")
    server = SmallServer(b"403 Forbidden")
    async with server as address:
        await asyncio.to_thread(run, ["bench", "puts", "--server", f"http://{address.host}:{address.port}"])
    assert {authorization for line, authorization, _ in server.requests if "PUT" in line} == {"Bearer of-the-shell"}


async def test_refusing_server_exits_with_1(capsys):
    async with SmallServer(b"401 Unauthorized") as address:
        url = f"http://{address.host}:{address.port}"
        assert await asyncio.to_thread(run, ["bench", "puts", "--server", url]) == 1
    error = capsys.readouterr().err
    assert re.search("failed.*--token-file", error)


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        (["deletes"], "'deletes'.*puts, gets"),
        (["--clients", "1,many"], "--clients.*1.*1000"),
        (["--clients", "0"], "--clients.*1.*1000"),
        (["--server", "here:7480"], "http://HOST:PORT"),
        (["--server", "http://here:http"], "http://HOST:PORT"),
        (["--server", "http://he..re:7480"], "http://HOST:PORT"),
    ],
)
def test_bad_arguments_are_refused_before_any_request(arguments, named, capsys, closed_address):
    assert run(["bench", "--server", f"http://{closed_address}", *arguments]) == 2
    assert re.search(named, capsys.readouterr().err)


async def test_server_of_other_commands_is_not_loaded(monkeypatch, capsys):
    server = SmallServer()
    async with server as address:
        monkeypatch.setenv("RAFTQ_SERVER", f"http://{address.host}:{address.port}")
        assert await asyncio.to_thread(run, ["bench", "puts"]) == 2
    assert "--server" in capsys.readouterr().err
    assert not server.requests


async def test_measurement_as_json(capsys):
    async with SmallServer() as address:
        url = f"http://{address.host}:{address.port}"
        arguments = ["bench", "puts", "--clients", "2", "--seconds", "0.1", "--server", url, "--json"]
        assert await asyncio.to_thread(run, arguments) == 0
    row = json.loads(capsys.readouterr().out)[0]
    assert (row["workload"], row["clients"]) == ("puts", 2)


async def test_measurement_as_table(capsys, snapshot):
    async with SmallServer() as address:
        arguments = ["bench", "gets", "--clients", "2", "--seconds", "0.1"]
        url = f"http://{address.host}:{address.port}"
        assert await asyncio.to_thread(run, [*arguments, "--server", url]) == 0
    title, heading, row = capsys.readouterr().out.splitlines()
    snapshot(f"{title}\n{' '.join(heading.split())}", {f"{address.host}:{address.port}": "SERVER"})
    assert f"{address.host}:{address.port}" in title
    assert row.split()[:2] == ["gets", "2"]
