"""`raftq proxy`: forwards a TCP port to the leader, for clients that can use only one address.

The proxy follows the agents' event stream. When the leader's host changes, it closes the connections to the former
leader, because the application there must stop serving them. While the agents have no leader, the proxy keeps using the
last one. A new connection waits a limited time until a leader is known and accepts it.

The proxy never blocks on its own output, so it keeps forwarding even if that output is not being read.
"""

import asyncio
import contextlib
import errno
import logging
import signal
import sys
from collections.abc import Callable
from typing import Annotated, TypeAlias

import msgspec
import typer

from raftq_k8s import nonblocking_output
from raftq_k8s.cli.common.client_options import AsJson, CaFile, Servers, TokenFile, make_client, reachable_address
from raftq_k8s.cli.common.output import Exit, Panel, broken_pipe_exit_code, fail
from raftq_k8s.client import Client, ClientError
from raftq_k8s.transport.dialer import HostPort

_CHUNK_BYTES = 64 << 10
_RECONNECT_DELAY_S = 0.1
_WATCH_AGAIN_DELAY_S = 1.0
_CONNECT_WITHOUT_WAIT_S = 1.0
"""Seconds allowed for connecting to a known leader with `--wait 0`."""
_MAX_SESSIONS = 4096

Streams: TypeAlias = tuple[asyncio.StreamReader, asyncio.StreamWriter]

log = logging.getLogger(__name__)
commands = typer.Typer()


def parse_listen(text: str) -> HostPort:
    """Parse a listen address of the form `HOST:PORT`. Raises `ValueError` if it is invalid.

    An IPv6 host must be in brackets. `:PORT` means all addresses.
    """
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65535 or (":" in host and not host.startswith("[")):
        raise ValueError(f"{text!r} must have the form HOST:PORT")
    return HostPort(host.removeprefix("[").removesuffix("]"), int(port))


@commands.command(
    rich_help_panel=Panel.RUN,
    epilog="A database:       [bold]raftq proxy --listen 127.0.0.1:5432 --port 5432 "
    "--server http://db-0:7480[/]\n\n"
    "The HTTP API:     [bold]raftq proxy --listen 127.0.0.1:8080 --port 7480[/]\n\n"
    "Any local port:   [bold]raftq proxy --listen 127.0.0.1:0 --port 5432 --json[/]",
)
def proxy(
    port: Annotated[
        int, typer.Option(min=1, max=65535, metavar="PORT", help="Port on the leader's host to forward to.")
    ],
    listen: Annotated[str, typer.Option(metavar="HOST:PORT", help="Address to listen on.")] = "127.0.0.1:7490",
    server: Servers = None,
    token_file: TokenFile = None,
    ca_file: CaFile = None,
    wait: Annotated[
        float,
        typer.Option(min=0, max=3600, metavar="SECONDS", help="How long a new connection waits to reach a leader."),
    ] = 10.0,
    json: AsJson = False,
) -> None:
    """Forward a local TCP port to the current leader.

    When the leadership moves to another host, the proxy closes all open
    connections, so that clients reconnect to the new leader. While no leader is
    known, the proxy keeps forwarding to the last one.

    With --json, the proxy prints one object per line for each event: listening,
    leader-changed, leader-unknown, opened and closed. The event leader-unknown
    means that the agents cannot be queried. The events opened and closed refer to
    client connections, and include the number of open connections.
    """
    nonblocking_output.install()
    logging.basicConfig(format="%(asctime)s %(levelname)-7s %(message)s", level=logging.INFO, stream=sys.stderr)
    try:
        address = parse_listen(listen)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="'--listen'") from error
    client = make_client(server, token_file, ca_file=ca_file)
    try:
        code = asyncio.run(_run(client, address, port, wait, print_event if json else log_event))
    except KeyboardInterrupt:  # Ctrl-C on Windows
        code = 0
    raise typer.Exit(code)


class _ProxyEvent(msgspec.Struct, frozen=True, tag_field="event"):
    pass


class Listening(_ProxyEvent, frozen=True, tag="listening"):
    host: str
    port: int
    to_port: int


class LeaderChanged(_ProxyEvent, frozen=True, tag="leader-changed"):
    host: str
    port: int
    ended: int
    """Number of client connections that the proxy closed because of this leader change."""


class LeaderUnknown(_ProxyEvent, frozen=True, tag="leader-unknown"):
    reason: str


class ClientConnected(_ProxyEvent, frozen=True, tag="opened"):
    sessions: int
    """Number of open client connections, including the new one."""


class ClientDisconnected(_ProxyEvent, frozen=True, tag="closed"):
    sessions: int


ProxyEvent: TypeAlias = Listening | LeaderChanged | LeaderUnknown | ClientConnected | ClientDisconnected
Report: TypeAlias = Callable[[ProxyEvent], None]


def log_event(event: ProxyEvent) -> None:
    """Log an event as text. Individual client connections are not logged."""
    match event:
        case Listening(host, port, to_port):
            log.info("forwarding %s:%d to port %d of the leader", host, port, to_port)
        case LeaderChanged(host, port, 0):
            log.info("the leader is now %s:%d", host, port)
        case LeaderChanged(host, port, ended):
            log.info("the leader is now %s:%d; closed %d connection(s) to the previous leader", host, port, ended)
        case LeaderUnknown(reason):
            log.warning(
                "cannot get the current leader from the agents: %s; retrying, and using the last known leader, if any",
                reason,
            )
        case ClientConnected() | ClientDisconnected():
            pass


def print_event(event: ProxyEvent) -> None:
    # Use a single write, so that if output is dropped, only whole lines are lost.
    sys.stdout.write(msgspec.json.encode(event).decode() + "\n")
    sys.stdout.flush()


class Proxy:
    def __init__(self, wait_s: float, report: Report = log_event) -> None:
        """Create the proxy. `wait_s` is how many seconds a new connection may wait for a reachable leader."""
        self._wait_s = wait_s
        self.report = report
        self._leader: HostPort | None = None
        self._changed = asyncio.Condition()
        self._open = 0
        self._sessions: set[asyncio.Task[None]] = set()
        """The tasks that copy data between clients and the leader, one for each forwarded connection."""

    async def set_leader(self, leader: HostPort) -> None:
        """Forward new connections to `leader`, and close the connections to the previous leader."""
        if leader == self._leader:
            return
        self.report(LeaderChanged(*leader, ended=len(self._sessions)))
        self._leader = leader
        for session in self._sessions:
            session.cancel()
        async with self._changed:
            self._changed.notify_all()

    async def serve(self, listen: HostPort) -> asyncio.Server:
        """Start accepting connections on `listen`. Raises `OSError`, for example if the port is in use."""
        return await asyncio.start_server(self._accept, listen.host or None, listen.port)

    async def close(self) -> None:
        for session in self._sessions:
            session.cancel()
        await asyncio.gather(*self._sessions, return_exceptions=True)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._open >= _MAX_SESSIONS:
            writer.transport.abort()
            return
        self._open += 1
        try:
            if (leader := await self._connect_to_leader()) is not None:
                await self._hold_session((reader, writer), leader)
        finally:
            self._open -= 1
            writer.transport.abort()

    async def _hold_session(self, client: Streams, leader: Streams) -> None:
        session = asyncio.create_task(_forward(client, leader))
        self._sessions.add(session)
        self.report(ClientConnected(len(self._sessions)))
        try:
            await asyncio.wait([session])
        finally:
            self._sessions.discard(session)
            self.report(ClientDisconnected(len(self._sessions)))
            session.cancel()
            leader[1].transport.abort()

    async def _connect_to_leader(self) -> Streams | None:
        if not self._wait_s and self._leader is None:
            return None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._wait_s or _CONNECT_WITHOUT_WAIT_S):
                while True:
                    async with self._changed:
                        await self._changed.wait_for(lambda: self._leader is not None)
                    leader = self._leader
                    assert leader is not None
                    with contextlib.suppress(OSError):
                        connected = await asyncio.open_connection(*reachable_address(*leader))
                        if leader == self._leader:
                            return connected
                        connected[1].transport.abort()
                    await asyncio.sleep(_RECONNECT_DELAY_S)
        return None


async def _forward(client: Streams, leader: Streams) -> None:
    """Copy data in both directions until both sides have finished sending, or either connection fails."""
    try:
        async with asyncio.TaskGroup() as both:
            both.create_task(_copy(client[0], leader[1]))
            both.create_task(_copy(leader[0], client[1]))
        for _, writer in (client, leader):
            writer.close()
            await writer.wait_closed()
    except* OSError:
        pass


async def _copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    while chunk := await source.read(_CHUNK_BYTES):
        sink.write(chunk)
        await sink.drain()
    sink.write_eof()


async def follow_leader(proxy: Proxy, client: Client, port: int) -> None:
    """Keep `proxy` forwarding to `port` on the current leader's host. This runs until it is cancelled."""
    while True:
        try:
            async for leader in client.watch_leader():
                if leader is not None and leader.address is not None:
                    host, _, _ = leader.address.rpartition(":")
                    await proxy.set_leader(HostPort(host.strip("[]"), port))
        except ClientError as error:
            proxy.report(LeaderUnknown(str(error)))
        await asyncio.sleep(_WATCH_AGAIN_DELAY_S)


async def _run(client: Client, listen: HostPort, port: int, wait_s: float, report: Report) -> int:
    """Run the proxy until SIGTERM, SIGINT or a broken pipe on standard output, and return the exit code."""
    stop, unread = asyncio.Event(), asyncio.Event()
    loop = asyncio.get_running_loop()
    if sys.platform != "win32":
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, stop.set)

    def end_unread() -> None:
        with contextlib.suppress(RuntimeError):  # the event loop is already closed
            loop.call_soon_threadsafe(unread.set)

    nonblocking_output.install_stdout(end_unread)
    proxy = Proxy(wait_s, report)
    async with client:
        try:
            server = await proxy.serve(listen)
        except OSError as error:
            reason = "address already in use" if error.errno == errno.EADDRINUSE else error.strerror or error
            return fail(f"cannot listen on {listen.host}:{listen.port}: {reason}", Exit.USAGE)
        host, bound, *_ = server.sockets[0].getsockname()
        proxy.report(Listening(host, bound, port))
        following = asyncio.create_task(follow_leader(proxy, client, port))
        ending = [asyncio.create_task(event.wait()) for event in (stop, unread)]
        done, _ = await asyncio.wait([following, *ending], return_when=asyncio.FIRST_COMPLETED)
        server.close()
        await proxy.close()
        following.cancel()
        if following in done:
            following.result()
    return broken_pipe_exit_code() if unread.is_set() else 0
