"""`raftq bench`: measures durable puts and linearizable gets on a running cluster.

Each client has one connection, and sends its next request as soon as it receives a response. This process generates the
load, so it affects the results if it shares a CPU with the agent.

For the same reason, it writes raw HTTP. aiohttp's client needs about five times as much CPU time for a GET, and more
than the agent needs to answer it, so the benchmark would measure the client.
"""

import asyncio
import json as json_text
import os
import socket
import ssl
import time
from collections.abc import Iterator, Sequence
from itertools import cycle
from pathlib import Path
from typing import Annotated, Literal, NamedTuple, get_args

import msgspec
import typer
from rich.console import Group
from rich.table import Table
from rich.text import Text

from raftq_k8s.cli.common.client_options import CALL_TIMEOUT_S, AsJson, CaFile, TokenFile, find_access, find_token
from raftq_k8s.cli.common.output import Exit, Panel, fail, print_result
from raftq_k8s.client import TokenUnreadable
from raftq_k8s.client.attempt_outcomes import parse_problem
from raftq_k8s.client.http import HttpRequest, HttpTransport, NoResponse, RequestNotSent
from raftq_k8s.client.tls import ServerTrust, describe_certificate_error
from raftq_k8s.util.agent_address import PLACEHOLDER, TLS_PATH, allows_plain_token, parse_address, uses_tls
from raftq_k8s.util.connection_errors import HANDSHAKE_FAILED
from raftq_k8s.util.host_port import join_address

Workload = Literal["puts", "gets"]

KEYS = 1000
VALUE = "v" * 254
"""The value that each put writes. Encoded as a JSON string, it is 256 bytes long."""
_FILL_CLIENTS = 16
_FILL_TIMEOUT_S = 60.0
_WARM_UP_S = 1.0

commands = typer.Typer()


class LoadFailed(Exception):
    """The benchmark could not run, because requests failed or the server was unreachable."""


class ServerUnreachable(LoadFailed):
    """The benchmark could not connect to the server."""


class Server(NamedTuple):
    host: str
    port: int
    authorization: str = ""
    tls: ssl.SSLContext | None = None
    tls_name: str | None = None
    """The name that the server's certificate must contain."""


class BenchRequest(NamedTuple):
    method: str
    path: str
    body: str


class Load(msgspec.Struct):
    """The result of one run. `per_second` counts error responses too. `failed` counts them and lost connections."""

    per_second: int
    p50_ms: float
    p99_ms: float
    failed: int


@commands.command(
    rich_help_panel=Panel.OPTIONAL,
    epilog="Puts and gets:  [bold]raftq bench --server https://raftq-leader:7480[/]\n\n"
    "Only puts:      [bold]raftq bench puts --clients 64 --seconds 10 --server https://raftq-leader:7480[/]",
)
def bench(
    # Ignore RAFTQ_SERVER, so that a cluster that is configured for other commands is never put under load by accident.
    server: Annotated[str, typer.Option(metavar="URL", help="URL of the agent to measure, preferably the leader.")],
    workloads: Annotated[
        list[str] | None, typer.Argument(metavar="puts|gets", help="Workloads to measure (default: both).")
    ] = None,
    clients: Annotated[
        str, typer.Option(metavar="N,N", help="Numbers of concurrent clients. Each number is measured separately.")
    ] = "1,16,64",
    seconds: Annotated[
        float, typer.Option(min=0.1, max=600, metavar="SECONDS", help="Duration of each measurement.")
    ] = 5.0,
    token_file: TokenFile = None,
    ca_file: CaFile = None,
    json: AsJson = False,
) -> None:
    """Measure the throughput and latency of writes and reads on a running cluster.

    Writes are durable puts, and reads are linearizable gets. The benchmark writes
    1000 keys with 256-byte values (raftq-bench-0000 to raftq-bench-0999), and
    does not delete them afterwards.
    """
    wanted = workloads or list(get_args(Workload))
    if unknown := [each for each in wanted if each not in get_args(Workload)]:
        raise typer.BadParameter(f"{unknown[0]!r} is not one of puts, gets")
    counts = _client_counts(clients)
    try:
        authorization = find_token(token_file, None).headers().get("Authorization", "")
    except TokenUnreadable as error:
        raise typer.BadParameter(str(error), param_hint="'--token-file'") from error
    raise typer.Exit(_run(_server(server, authorization, ca_file), wanted, counts, seconds, json))


def _client_counts(text: str) -> tuple[int, ...]:
    try:
        counts = tuple(int(each) for each in text.split(","))
    except ValueError:
        counts = (0,)
    if not all(1 <= count <= 1000 for count in counts):
        raise typer.BadParameter(
            f"{text!r} must be a comma-separated list of numbers from 1 to 1000", param_hint="'--clients'"
        )
    return counts


def _server(url: str, authorization: str, ca_file: Path | None) -> Server:
    try:
        host, port = parse_address(url)
        host.encode("idna")
    except ValueError:
        host, port = "", 0
    if not host or "://" not in url:  # without a scheme, --ca-file would not turn on TLS
        message = f"{url!r} must have the form http://HOST:PORT or https://HOST:PORT"
        raise typer.BadParameter(message, param_hint="'--server'")
    if not uses_tls([url]):
        return Server(host, port, authorization)
    access = find_access([url], ca_file, remote=None)
    trust = ServerTrust(**access._asdict())
    return Server(host, port, authorization, trust.context(), trust.name_of(access.servers[0]))


def _run(server: Server, workloads: Sequence[str], clients: Sequence[int], seconds: float, as_json: bool) -> int:
    try:
        rows = asyncio.run(_measure(server, workloads, clients, seconds))
    except ServerUnreachable as error:
        return fail(str(error), Exit.UNAVAILABLE)
    except LoadFailed as error:
        return fail(str(error), Exit.FAILURE)
    except KeyboardInterrupt:
        return Exit.INTERRUPTED
    table = Table(box=None, padding=(0, 3, 0, 0), header_style="dim")
    table.add_column("workload")
    for column in ("clients", "per second", "p50 ms", "p99 ms", "failed"):
        table.add_column(column, justify="right")
    for row in rows:
        table.add_row(*map(str, row.values()))
    print_result(as_json, rows, Group(Text(f"256-byte values at {server.host}:{server.port}", "bold"), table))
    return 0


async def _measure(
    server: Server, workloads: Sequence[str], clients: Sequence[int], seconds: float
) -> list[dict[str, object]]:
    requests = {"puts": put_requests(), "gets": get_requests()}
    if server.authorization and server.tls is None:
        await _check_plain_token(f"http://{join_address(server.host, server.port)}")
    await fill(server, requests["puts"])
    rows = []
    for workload in workloads:
        for count in clients:
            await load(server, cycle(requests[workload]), count, _WARM_UP_S)
            result = await load(server, cycle(requests[workload]), count, seconds)
            rows.append({"workload": workload, "clients": count} | msgspec.structs.asdict(result))
    return rows


async def _check_plain_token(url: str) -> None:
    """Raise `LoadFailed` if the agent at `url` would refuse a token in plain text."""
    try:
        async with HttpTransport() as http:
            response = await http.send(url, HttpRequest("GET", TLS_PATH, headers=PLACEHOLDER), CALL_TIMEOUT_S)
    except (RequestNotSent, NoResponse) as error:
        raise ServerUnreachable(str(error)) from error
    if not allows_plain_token(response.status, response.body):
        raise LoadFailed(f"{url}: {parse_problem(response).detail}")


def put_requests() -> list[BenchRequest]:
    return [BenchRequest("PUT", path, json_text.dumps(VALUE)) for path in _paths()]


def get_requests() -> list[BenchRequest]:
    return [BenchRequest("GET", path, "") for path in _paths()]


def _paths() -> list[str]:
    return [f"/v1/data/raftq-bench-{number:04d}" for number in range(KEYS)]


async def fill(server: Server, requests: Sequence[BenchRequest]) -> None:
    """Send each request once, to create the benchmark's keys. Requests that remain after 60 seconds are not sent.

    Raises `LoadFailed` if a request fails, and `ServerUnreachable` if a connection cannot be opened.
    """
    result = await load(server, iter(requests), _FILL_CLIENTS, _FILL_TIMEOUT_S)
    if result.failed:
        hints = [
            "check the API token" if server.authorization else "pass --token-file FILE if writes need an API token",
            "check that this is an agent's HTTP port, 7480 by default, and that the cluster has a leader",
        ]
        if server.tls is None:
            hints.append("use https:// if the agent requires TLS")
        raise LoadFailed(
            f"cannot write the benchmark's keys: requests to {server.host}:{server.port} failed ({'; '.join(hints)})"
        )


async def load(server: Server, requests: Iterator[BenchRequest], clients: int, seconds: float) -> Load:
    """Send `requests` over `clients` concurrent connections, and return the throughput and latency.

    Stops after `seconds`, or when no requests are left. Raises `ServerUnreachable`.
    """
    loop = asyncio.get_running_loop()
    encoded = (_encode(server, request) for request in requests)
    began = time.perf_counter()
    connections = [_Connection(encoded, began + seconds) for _ in range(clients)]
    try:
        for connection in connections:
            await loop.create_connection(
                lambda each=connection: each, server.host, server.port, ssl=server.tls, server_hostname=server.tls_name
            )
        await asyncio.gather(*(connection.ended for connection in connections))
    except OSError as error:
        raise ServerUnreachable(f"cannot connect to {server.host}:{server.port}: {_reason(error, server)}") from error
    passed_s = time.perf_counter() - began
    took_s = sorted(each for connection in connections for each in connection.took_s)
    return Load(
        per_second=round(len(took_s) / passed_s),
        p50_ms=_quantile_ms(took_s, 0.5),
        p99_ms=_quantile_ms(took_s, 0.99),
        failed=sum(connection.failed for connection in connections),
    )


def _reason(error: OSError, server: Server) -> str:
    """Return why the connection to `server` failed. Leave out the text that asyncio adds."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return describe_certificate_error(error, server.tls_name)
    if isinstance(error, ssl.SSLError):
        return HANDSHAKE_FAILED
    if isinstance(error, socket.gaierror) or not error.errno:
        return error.strerror or str(error) or "the server closed the connection"
    return os.strerror(error.errno)


def _encode(server: Server, request: BenchRequest) -> bytes:
    body = request.body.encode()
    lines = [
        f"{request.method} {request.path} HTTP/1.1",
        f"Host: {server.host}:{server.port}",
        "Content-Type: application/json",
        f"Content-Length: {len(body)}",
    ]
    if server.authorization:
        lines.append(f"Authorization: {server.authorization}")
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


def _quantile_ms(sorted_s: Sequence[float], share: float) -> float:
    return round(sorted_s[min(len(sorted_s) - 1, int(share * len(sorted_s)))] * 1000, 2) if sorted_s else 0.0


class _Connection(asyncio.Protocol):
    """A benchmark client, which sends one request at a time over a persistent connection."""

    def __init__(self, requests: Iterator[bytes], until: float) -> None:
        self._requests = requests
        self._until = until
        self._transport: asyncio.Transport | None = None
        self._received = b""
        self._sent_at = 0.0
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.took_s: list[float] = []
        self.failed = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._send_next()

    def data_received(self, data: bytes) -> None:
        self._received += data
        head, complete, rest = self._received.partition(b"\r\n\r\n")
        if not complete or len(rest) < _content_length(head):
            return
        self._received = b""
        self.took_s.append(time.perf_counter() - self._sent_at)
        self.failed += head[9:10] != b"2"
        self._send_next()

    def connection_lost(self, error: Exception | None) -> None:
        if not self.ended.done():
            self.failed += 1
            self.ended.set_result(None)

    def _send_next(self) -> None:
        assert self._transport is not None
        self._sent_at = time.perf_counter()
        request = next(self._requests, None) if self._sent_at < self._until else None
        if request is None:
            self.ended.set_result(None)
            self._transport.close()
        else:
            self._transport.write(request)


def _content_length(head: bytes) -> int:
    _, _, after = head.lower().partition(b"content-length:")
    return int(after.partition(b"\r\n")[0] or 0)
