"""The options of `raftq proxy`, its start and its shutdown.

The proxy never blocks on its own output, so it keeps forwarding even if that output is not being read.
"""

import asyncio
import contextlib
import errno
import logging
import math
import os
import signal
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated, NamedTuple

import typer

from raftq_k8s import nonblocking_output
from raftq_k8s.cli.common import client_options
from raftq_k8s.cli.common.client_options import AsJson, CaFile, Servers, TokenFile
from raftq_k8s.cli.common.output import Exit, Panel, broken_pipe_exit_code, fail
from raftq_k8s.cli.proxy import metrics
from raftq_k8s.cli.proxy.events import Listening, Report, log_event, print_event
from raftq_k8s.cli.proxy.forwarder import ConnectionCount, Destination, Forwarder, ProxyClient
from raftq_k8s.cli.proxy.leader_watch import LeaderWatch, run_until_first_ends
from raftq_k8s.client.http import BearerToken, HttpTransport
from raftq_k8s.client.tls import ServerTrust
from raftq_k8s.transport.dialer import HostPort

if sys.platform == "win32":
    from asyncio import run as run_loop
else:
    import resource

    from uvloop import run as run_loop

MAX_CONNECTIONS = 4096
_SPARE_FILES = 128
"""Number of file descriptors that are reserved for the agents, the listeners and the probes."""
_DEFAULT_LISTEN = "127.0.0.1:7490"
_DRAIN_CHECK_S = 0.05

commands = typer.Typer()


class _ProxyOptions(NamedTuple):
    ports: list[tuple[HostPort, int]]
    metrics: HostPort | None
    wait_s: float
    close_after_s: float | None
    report: Report


def parse_listen(text: str, option: str = "--listen") -> HostPort:
    """Parse a listen address of the form `HOST:PORT`. Raises `typer.BadParameter` if it is invalid.

    An IPv6 host must be in brackets. `:PORT` means all addresses.
    """
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65535 or (":" in host and not host.startswith("[")):
        raise typer.BadParameter(f"{text!r} must have the form HOST:PORT", param_hint=f"'{option}'")
    return HostPort(host.removeprefix("[").removesuffix("]"), int(port))


@commands.command(
    rich_help_panel=Panel.RUN,
    epilog="A database:       [bold]raftq proxy --listen 127.0.0.1:5432 --port 5432 "
    "--server http://db-0:7480[/]\n\n"
    "The HTTP API:     [bold]raftq proxy --listen 127.0.0.1:8080 --port 7480[/]\n\n"
    "Any local port:   [bold]raftq proxy --listen 127.0.0.1:0 --port 5432 --json[/]\n\n"
    "A sidecar:        [bold]raftq proxy --listen :16379 --port 6379 --close-after 1[/]",
)
def proxy(
    port: Annotated[
        list[int],
        typer.Option(min=1, max=65535, metavar="PORT", help="Port on the leader's host to forward to (repeatable)."),
    ],
    listen: Annotated[
        list[str] | None,
        typer.Option(metavar="HOST:PORT", show_default=_DEFAULT_LISTEN, help="Address to listen on, one per --port."),
    ] = None,
    server: Servers = None,
    token_file: TokenFile = None,
    ca_file: CaFile = None,
    wait: Annotated[
        float,
        typer.Option(min=0, max=3600, metavar="SECONDS", help="How long a new connection waits to reach a leader."),
    ] = 10.0,
    close_after: Annotated[
        float | None,
        typer.Option(
            min=0,
            max=3600,
            metavar="SECONDS",
            help="Follow all agents, and forward only to a leader that one of them confirms. Open connections get this "
            "long to finish when the leader changes or is not confirmed, and when the proxy stops.",
        ),
    ] = None,
    metrics_listen: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", help="Address at which to serve /metrics, /readyz and /livez.")
    ] = None,
    json: AsJson = False,
) -> None:
    """Forward local TCP ports to the current leader.

    When the leadership moves to another host, the proxy closes all open
    connections, so that clients reconnect to the new leader. While no leader is
    known, the proxy keeps forwarding to the last one, unless --close-after is set.

    With --json, the proxy prints one object per line for each event: listening,
    leader-changed, leader-unknown, opened and closed. The event leader-unknown
    means that no agent confirms a leader. The events opened and closed refer to
    client connections, and include the number of open connections.
    """
    addresses = [parse_listen(each) for each in listen or [_DEFAULT_LISTEN]]
    if len(addresses) != len(port):
        raise typer.BadParameter("give one --listen for each --port, in the same order", param_hint="'--listen'")
    if math.isnan(wait + (close_after or 0)):
        raise typer.BadParameter("--wait and --close-after must be numbers from 0 to 3600")
    options = _ProxyOptions(
        ports=list(zip(addresses, port, strict=True)),
        metrics=None if metrics_listen is None else parse_listen(metrics_listen, "--metrics-listen"),
        wait_s=wait,
        close_after_s=close_after,
        report=print_event if json else log_event,
    )
    access = client_options.find_access(server, ca_file)
    name = access.server_name or os.environ.get("RAFTQ_HTTP_TLS_SERVER_NAME")
    trust = ServerTrust(access.servers, ca_file=access.ca_file, ca_pem=access.ca_pem, server_name=name)
    try:
        token = BearerToken(client_options.find_token(token_file))
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="RAFTQ_TOKEN") from error
    nonblocking_output.install()
    logging.basicConfig(format="%(asctime)s %(levelname)-7s %(message)s", level=logging.INFO, stream=sys.stderr)
    try:
        code = run_loop(_run(options, access.servers, token, trust))
    except KeyboardInterrupt:  # Ctrl-C on Windows
        code = 0
    raise typer.Exit(code)


async def _run(options: _ProxyOptions, servers: list[str], token: BearerToken, trust: ServerTrust) -> int:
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
    count, close_after_s, report = ConnectionCount(_reserve_files()), options.close_after_s or 0.0, options.report
    forwarders = {port: Forwarder(port, options.wait_s, close_after_s, count, report) for _, port in options.ports}

    def publish(destination: Destination | None) -> None:
        for forwarder in forwarders.values():
            forwarder.set_destination(destination)

    async def drain_after_signal() -> None:
        await stop.wait()
        listeners.close()
        deadline = loop.time() + close_after_s
        while count.open and loop.time() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(_DRAIN_CHECK_S)

    with contextlib.ExitStack() as listeners:
        for address, port in options.ports:
            start = partial(loop.create_server, partial(ProxyClient, forwarders[port]), backlog=MAX_CONNECTIONS)
            report(Listening(*await _listen(start, address, listeners), port))
        if options.metrics is not None:
            respond = partial(metrics.respond, list(forwarders.values()))
            await _listen(partial(asyncio.start_server, respond), options.metrics, listeners)
        async with HttpTransport(token, client_options.chosen_cluster(), trust) as transport:
            watch = LeaderWatch(transport, servers, report, needs_confirmation=options.close_after_s is not None)
            await run_until_first_ends(watch.run(publish), drain_after_signal(), unread.wait())
    for forwarder in forwarders.values():
        forwarder.close()
    return broken_pipe_exit_code() if unread.is_set() else 0


async def _listen(
    start: Callable[[str | None, int], Awaitable[asyncio.Server]], address: HostPort, listeners: contextlib.ExitStack
) -> HostPort:
    """Start a server that `listeners` will close, and return its address. Raises `typer.Exit` if that fails."""
    try:
        server = await start(address.host or None, address.port)
    except OSError as error:
        reason = "address already in use" if error.errno == errno.EADDRINUSE else error.strerror or error
        raise typer.Exit(fail(f"cannot listen on {address.host}:{address.port}: {reason}", Exit.USAGE)) from None
    listeners.callback(server.close)
    return HostPort(*server.sockets[0].getsockname()[:2])


def _reserve_files() -> int:
    """Raise the limit on open files as far as needed and allowed. Return for how many connections it is enough."""
    files = 2 * MAX_CONNECTIONS + _SPARE_FILES
    if sys.platform != "win32":
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        if soft != resource.RLIM_INFINITY and soft < files:
            files = files if hard == resource.RLIM_INFINITY else min(files, hard)
            resource.setrlimit(resource.RLIMIT_NOFILE, (files, hard))
    return max(1, (files - _SPARE_FILES) // 2)
