"""Options of the commands that talk to a running cluster, and the client that they configure."""

import asyncio
import inspect
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TypeAlias
from urllib.parse import urlsplit

import typer

from raftq_k8s.cli.output import Exit, broken_pipe_exit_code, discard_output, fail, fail_to_print
from raftq_k8s.client import Client, ClientError, RequestRejected, errors
from raftq_k8s.client.http import DEFAULT_ENDPOINT, BearerToken, HttpTransport, normalize_endpoint
from raftq_k8s.run.agent_address import SET_TOKEN, current_token
from raftq_k8s.text_input import trim

if TYPE_CHECKING:
    from raftq_k8s.cli.kubeconfig import ClusterOptions
    from raftq_k8s.cli.remote_cluster import RemoteCluster
    from raftq_k8s.cli.stuck_release.diagnosis import Diagnosis


def _parse_path(text: str) -> Path | None:
    """A variable may end in a line end, or be empty."""
    return Path(trim(text)) if trim(text) else None


CALL_TIMEOUT_S = 9.0
"""Longer than a server waits for a leader, so that its explanation arrives."""

Servers: TypeAlias = Annotated[
    list[str] | None,
    typer.Option(
        "--server",
        metavar="URL",
        envvar="RAFTQ_SERVER",
        show_default=DEFAULT_ENDPOINT,
        help="URL of an agent or a Service (repeatable).",
    ),
]
TokenFile: TypeAlias = Annotated[
    Path | None,
    typer.Option(
        "--token-file",
        metavar="FILE",
        envvar="RAFTQ_TOKEN_FILE",
        parser=_parse_path,
        help="File with the bearer token.",
    ),
]
AsJson: TypeAlias = Annotated[bool, typer.Option("--json", help="Print JSON, for programs.")]


_remote: "RemoteCluster | None" = None
"""The cluster that the options of the kubeconfig choose."""


def use_cluster(options: "ClusterOptions", release: str | None, *, needs_pods: bool = True) -> None:
    """All commands use this cluster of the kubeconfig from now on. `needs_pods`: it must have some. Raises
    `KubernetesError`."""
    global _remote
    from raftq_k8s.cli.remote_cluster import RemoteCluster  # takes long to load

    _remote = RemoteCluster(options, release, needs_pods=needs_pods)
    os.environ["RAFTQ_SERVER"] = " ".join(_remote.servers)
    if token := _remote.find_token():  # that of the shell may belong to another cluster
        os.environ["RAFTQ_TOKEN"] = token
        os.environ.pop("RAFTQ_TOKEN_FILE", None)


def leave_cluster() -> None:
    global _remote
    if _remote is not None:
        _remote.disconnect()
        _remote = None


def chosen_cluster() -> "RemoteCluster | None":
    """Return the cluster that the options of the kubeconfig choose, or `None` without such options."""
    return _remote


async def diagnose_release() -> "Diagnosis | None":
    """Why pods of the chosen cluster are not ready, as far as Kubernetes knows. `None` if no options choose one."""
    return None if _remote is None else await asyncio.to_thread(_remote.diagnose)


def reachable_address(host: str, port: int) -> tuple[str, int]:
    """Where this machine reaches a member's port. Raises `OSError` if it is none of the chosen cluster."""
    return (host, port) if _remote is None else _remote.local_address(host, port)


def find_token(token_file: Path | None) -> Path | str | None:
    """File with the token, or the token itself from the variable RAFTQ_TOKEN."""
    return token_file or current_token(os.environ.get("RAFTQ_TOKEN", "")) or None


def make_client(servers: list[str] | None, token_file: Path | None, timeout_s: float = CALL_TIMEOUT_S) -> Client:
    """Client of these servers, by default of the agent on this machine. Raises `typer.BadParameter`."""
    try:
        for each in servers or ():
            if _remote is not None and not _remote.has_pod(urlsplit(normalize_endpoint(each)).hostname or ""):
                raise ValueError(f"{each} is no pod of the chosen cluster")
        return Client(servers or DEFAULT_ENDPOINT, token=find_token(token_file), timeout_s=timeout_s, resolver=_remote)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="'--server'") from error


def make_transport(token_file: Path | None) -> HttpTransport:
    """For requests to single members."""
    return HttpTransport(BearerToken(find_token(token_file)), _remote)


def client_command(
    *, timeout_s: float = CALL_TIMEOUT_S, first_server: bool = False
) -> Callable[[Callable[..., Awaitable[int | None]]], Callable[..., None]]:
    """Turn a coroutine into a command with the options --server, --token-file and --json.

    The coroutine receives the client, whether to print JSON, and its own options by name. Its result is the exit code.
    `timeout_s` applies to each call of the client, and `first_server` restricts the command to the first --server.
    """

    def decorate(work: Callable[..., Awaitable[int | None]]) -> Callable[..., None]:
        def command(server: Servers = None, token_file: TokenFile = None, json: AsJson = False, **own: Any) -> None:
            if first_server and _remote is not None and server == _remote.servers and len(server) > 1:
                raise typer.BadParameter("name the pod, such as raftq-0", param_hint="'--server'")
            client = make_client((server or [])[:1] if first_server else server, token_file, timeout_s)
            if code := run_work(client, lambda: work(client, json, **own)):
                raise typer.Exit(code)

        _, _, *own = inspect.signature(work).parameters.values()
        *common, _ = inspect.signature(command).parameters.values()
        command.__signature__ = inspect.Signature([*own, *common])  # type: ignore[attr-defined]  # typer reads it
        command.__name__, command.__doc__ = work.__name__, work.__doc__
        return command

    return decorate


@contextmanager
def switched_on_or(advice: str) -> Iterator[None]:
    """Say what to do where an agent does not have a path, because what it serves is switched off."""
    try:
        yield
    except RequestRejected as error:
        if error.problem.kind != "no-such-resource":
            raise
        raise RequestRejected(advice, error.problem) from error


def run_work(resource: AbstractAsyncContextManager[Any], work: Callable[[], Awaitable[int | None]]) -> int:
    """Run a coroutine while a client or another resource is open. Returns the exit code."""
    try:
        return asyncio.run(_run_until_signal(resource, work)) or 0
    except ClientError as error:
        return _fail_with(error)
    except (UnicodeEncodeError, UnicodeDecodeError) as error:
        return fail(f"{error.object!r} is not valid Unicode", Exit.USAGE)
    except (KeyboardInterrupt, asyncio.CancelledError):
        discard_output()  # its reader may never take the rest
        return Exit.INTERRUPTED
    except BrokenPipeError:
        return broken_pipe_exit_code()
    except OSError as error:
        return fail_to_print(error)


async def _run_until_signal(
    resource: AbstractAsyncContextManager[Any], work: Callable[[], Awaitable[int | None]]
) -> int | None:
    this, loop = asyncio.current_task(), asyncio.get_running_loop()
    assert this is not None

    def interrupt(*_: object) -> None:
        if asyncio.current_task(loop) is not None:  # it may wait for the reader of standard output
            raise KeyboardInterrupt
        this.cancel()
        loop.call_soon_threadsafe(lambda: None)  # ends the wait of the event loop

    handlers = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    previous = {number: handler for number, handler in handlers.items() if handler != signal.SIG_IGN}
    for number in previous:  # without those that `&` in a script has switched off
        signal.signal(number, interrupt)
    try:
        async with resource:
            code = await work()
            sys.stdout.flush()
            return code
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def _fail_with(error: ClientError) -> int:
    """Print the error with what to do about it."""
    match error:
        case errors.Unreachable(response_timed_out=True):
            return fail(f"{error}: is there a leader? See raftq doctor", Exit.UNAVAILABLE)
        case errors.Unreachable():
            advice = " (set the server with --server URL or RAFTQ_SERVER; on Kubernetes: raftq --namespace NAME …)"
            return fail(f"{error}{advice if _remote is None else ''}", Exit.UNAVAILABLE)
        case errors.Unavailable():
            return fail(f"{error}: try again", Exit.UNAVAILABLE)
        case errors.RequestOutcomeUnknown():
            return fail(f"{error}; it may have been done: check before you repeat it", Exit.OUTCOME_UNKNOWN)
        case errors.TokenUnreadable():
            return fail(str(error), Exit.USAGE)
        case errors.Unauthorized() if error.problem.kind != "forbidden":  # whatever the token
            return fail(f"{error} ({SET_TOKEN})", Exit.FAILURE)
        case _:
            return fail(str(error), Exit.FAILURE)


def refuse_group_options(context: typer.Context) -> None:
    """Those before the name of a subcommand would have no effect: `--server` above all. Raises `BadParameter`."""
    for parameter in context.command.params:
        source = context.get_parameter_source(parameter.name or "")
        if source is not None and source.name == "COMMANDLINE":
            raise typer.BadParameter(
                f"write it after {context.invoked_subcommand}", param_hint=f"'{parameter.opts[0]}'"
            )
