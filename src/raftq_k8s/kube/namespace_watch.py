"""Watches Kubernetes objects in a namespace, using kopf. An agent thus notices changes before its next poll.

kopf runs in a thread with its own event loop, because it cancels tasks in its loop that it did not start. It is used
only to read a few kinds of object in one namespace, without cluster scans, peering, or handlers that write to objects.
It resumes the watch after timeouts, expired resource versions (410), dead connections and expired service account
tokens. It is restarted when the API server's CA certificate changes, because it never reloads that certificate.

Correctness does not depend on the watch. An event only triggers a reconciliation, so events may be late, repeated or
lost. If kopf exits with an error, such as a missing RBAC permission, it is restarted after a delay.
"""

import asyncio
import contextlib
import logging
import threading
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import aiohttp

from raftq_k8s.control_loop import ControlLoop
from raftq_k8s.kube import timeouts
from raftq_k8s.kube.api_certificate import TlsOption, api_tls
from raftq_k8s.kube.client import KubeClientConfig, create_api_socket

log = logging.getLogger(__name__)

_FIRST_RESTART_S: Final = 5.0
_MAX_RESTART_S: Final = 300.0
_STOP_TIMEOUT_S: Final = 1.0
_AUTHORITY_CHECK_S: Final = 10.0
"""Interval in seconds at which the file with the CA certificates is checked for changes."""
_REQUEST_DELAYS_S: Final = (0.5, 1.0, 2.0, 5.0)
"""Seconds between kopf's retries of a failed request. If the last retry fails too, kopf exits or restarts the watch."""


class WatchedKind(NamedTuple):
    group: str
    version: str
    plural: str
    decode: Callable[[Any], Any]
    """Function that converts each raw object to the value that the listener receives. It runs in kopf's thread."""
    selector: str | None = None
    name: str | None = None
    """Name of the only object to watch. `None` means that objects are not filtered by name.

    With a name, the watch also works under a Role that is limited with `resourceNames`.
    """


ObjectListener: TypeAlias = Callable[[Any, bool], None]
"""A callback for watch events. Its arguments are the decoded object and whether the object was deleted.

It is called once for each existing object when the watch starts, and then for each change.
"""


class NamespaceWatch:
    def __init__(
        self,
        config: KubeClientConfig,
        kinds: Sequence[WatchedKind],
        on_event: ObjectListener,
        first_restart_s: float = _FIRST_RESTART_S,
    ) -> None:
        """Prepare a watch of `kinds` in the namespace of `config`."""
        self._config = config
        self._kinds = kinds
        self._on_event = on_event
        self._first_restart_s = first_restart_s
        self._tls = api_tls(config.url, config.authority)
        self._loop = ControlLoop(log)

    async def run(self) -> None:
        """Watch the objects until cancelled, and restart the watch after a failure."""
        while True:
            tls = self._tls.get_last_valid()
            error = await self._watch(tls)
            if self._tls.get_last_valid() is not tls:
                continue
            reason = "" if error is None else next(iter(error.args), "")
            self._loop.report(
                f"cannot watch {self._described} (will retry), so changes may take about 30 s to be noticed",
                f"{type(error).__name__} {reason}",
            )
            await asyncio.sleep(self._loop.retry_delay(self._first_restart_s, _MAX_RESTART_S))

    async def _watch(self, tls: TlsOption) -> BaseException | None:
        """Run kopf until it exits or the CA file changes. Return the error that kopf exited with, if any."""
        thread = _KopfThread(self._config, tls, self._kinds, self._received)
        thread.start()
        try:
            while not thread.ended.done() and self._tls.get_last_valid() is tls:
                await asyncio.wait({thread.ended}, timeout=_AUTHORITY_CHECK_S)
            return thread.ended.result() if thread.ended.done() else None
        finally:
            thread.stop()
            await asyncio.wait({thread.ended}, timeout=_STOP_TIMEOUT_S)

    def _received(self, observed: Any, deleted: bool) -> None:
        self._loop.succeeded()
        self._loop.resolved(f"watching {self._described} again")
        self._on_event(observed, deleted)

    @property
    def _described(self) -> str:
        return f"{' and '.join(kind.plural for kind in self._kinds)} in namespace {self._config.namespace}"


def _no_diffs() -> Any:
    """Return a kopf storage backend that turns off kopf's computation of object diffs.

    No handler needs diffs, and computing them takes kopf longer than all other processing of an event. That work would
    compete for the CPU with a newly elected leader.
    """
    import kopf

    class NoDiffs(kopf.DiffBaseStorage):
        def build(self, **_: Any) -> kopf.BodyEssence:
            return kopf.BodyEssence()

        def fetch(self, **_: Any) -> None:
            return None

        def store(self, **_: Any) -> None:
            pass

    return NoDiffs()


async def _obey_retry_after(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Send a request. If the response has status 503, wait as long as its `Retry-After` header asks, up to 10 s.

    kopf itself obeys the header only for status 429.
    """
    response = await send(request)
    if response.status == 503:
        await asyncio.sleep(timeouts.requested_delay_s(response.status, response.headers))
    return response


class _KopfThread(threading.Thread):
    """A daemon thread that runs kopf until it exits or is stopped. It does not restart kopf."""

    def __init__(
        self, config: KubeClientConfig, tls: TlsOption, kinds: Sequence[WatchedKind], on_event: ObjectListener
    ) -> None:
        """Prepare the thread. `on_event` will run in the caller's event loop, not in the new thread."""
        super().__init__(name=f"watch-{config.namespace}"[:15], daemon=True)
        self._config = config
        self._tls = tls
        self._kinds = kinds
        self._on_event = on_event
        self._caller = asyncio.get_running_loop()
        self._loop = asyncio.new_event_loop()
        self._stopped = asyncio.Event()
        self.ended: asyncio.Future[BaseException | None] = self._caller.create_future()
        """Completes when kopf has exited. Its result is the error that stopped kopf, or `None`."""

    def stop(self) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._stopped.set)

    def run(self) -> None:
        error: BaseException | None = None
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._operate())
        except BaseException as failure:
            error = failure
        self._call(self.ended.set_result, error)

    def _call(self, function: Callable[..., None], *arguments: object) -> None:
        """Schedule a function call in the event loop that created this thread."""
        with contextlib.suppress(RuntimeError):  # the loop is closed because the process is exiting
            self._caller.call_soon_threadsafe(function, *arguments)

    def _create_session(self, token: str) -> aiohttp.ClientSession:
        return aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0, ssl=self._tls, socket_factory=create_api_socket),
            headers={"User-Agent": "raftq"} | ({"Authorization": f"Bearer {token}"} if token else {}),
            middlewares=[_obey_retry_after],
        )

    async def _operate(self) -> None:
        import kopf  # imported late, because it is slow to load, takes 5 MiB, and is needed only in pods

        # kopf logs every failed attempt, whereas `NamespaceWatch` logs each problem once.
        logging.getLogger("kopf").setLevel(logging.CRITICAL)
        registry = kopf.OperatorRegistry()
        credentials: kopf.AiohttpSession | None = None
        last_token = ""

        @kopf.on.login(registry=registry, errors=kopf.ErrorsMode.PERMANENT)
        async def login(**_: Any) -> kopf.AiohttpSession:
            """Return the credentials for the Kubernetes API.

            kopf calls this function at startup and after each 401 response.

            If the token has not changed, return the same object as before, which makes kopf exit.
            """
            nonlocal credentials, last_token
            token = self._config.token.read_text().strip() if self._config.token is not None else ""
            if credentials is None or token != last_token:
                last_token = token
                credentials = kopf.AiohttpSession(server=self._config.url, aiohttp_session=self._create_session(token))
            return credentials

        async def changed(event: kopf.RawEvent, param: Callable[[Any], Any], **_: Any) -> None:
            self._call(self._on_event, param(event["object"]), event["type"] == "DELETED")

        for kind in self._kinds:
            kopf.on.event(kind.group, kind.version, kind.plural, registry=registry, param=kind.decode)(changed)  # type: ignore[arg-type]

        @kopf.on.cleanup(registry=registry)
        async def ended(**_: Any) -> None:
            self._stopped.set()  # otherwise, after an error, kopf waits 5 s for its own task that awaits this flag

        settings = kopf.OperatorSettings()
        settings.scanning.disabled = True  # scanning needs cluster-wide RBAC permissions
        settings.posting.enabled = False
        settings.process.ultimate_exiting_timeout = None  # otherwise kopf would kill this process
        settings.persistence.diffbase_storage = _no_diffs()
        for kind in self._kinds:
            if kind.selector is not None:
                settings.watching.label_selectors[kind.group, kind.version, kind.plural] = kind.selector
            if kind.name is not None:
                settings.watching.field_selectors[kind.group, kind.version, kind.plural] = f"metadata.name={kind.name}"
        settings.networking.connect_timeout = settings.networking.request_timeout = timeouts.LONGEST_LIMIT_S
        settings.networking.error_backoffs = _REQUEST_DELAYS_S
        await kopf.operator(
            registry=registry,
            settings=settings,
            namespaces=[self._config.namespace],
            standalone=True,
            stop_flag=self._stopped,
            identity="raftq",  # type: ignore[arg-type]  # the default asks for the user's name, which a pod lacks
        )
