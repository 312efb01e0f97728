"""Client of a raftq cluster, for programs on asyncio."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypeAlias

import msgspec
from aiohttp.abc import AbstractResolver

from raftq_k8s.client import http, models, retries
from raftq_k8s.client.errors import ProblemDetails, RequestRejected, Unavailable, Unreachable
from raftq_k8s.client.http import HttpRequest, HttpResponse, HttpTransport, key_path
from raftq_k8s.client.models import Change, Value, decode, decode_field
from raftq_k8s.client.retries import RetryingTransport, RetrySafety, resuming_events
from raftq_k8s.client.sessions import WriteMethods, WriteSession, revision_of
from raftq_k8s.client.uploads import upload
from raftq_k8s.leader_services.status import ServiceList
from raftq_k8s.leases.status import LeaseList
from raftq_k8s.node.status import Failover
from raftq_k8s.programs.election_status import ElectionList
from raftq_k8s.renamed import keep_earlier_names
from raftq_k8s.state.json_text import encode_value

Consistency: TypeAlias = Literal["linearizable", "lease", "local"]
"""Linearizable: sees every write acknowledged before the read. Lease: the same, if clocks run at the same speed. Local:
what the server that responds has applied, possibly old."""

_MAX_REQUEST_BYTES = 2 << 20
"""No server accepts a longer body."""

RECONNECT_TIMEOUT_S = 60.0
_STALE_LEADER_DELAY_S = 0.05


class SnapshotStream(NamedTuple):
    server: str
    headers: Mapping[str, str]
    """By lower-case name: `x-raftq-applied-index`, `x-raftq-term`, `x-raftq-cluster`."""
    chunks: AsyncIterator[bytes]
    """Raises `Unreachable` if the connection breaks: the snapshot is then incomplete and useless."""


class Client(WriteMethods):
    """Async context manager. Every call ends within `timeout_s` and raises `ClientError` if it fails."""

    def __init__(
        self,
        servers: str | Sequence[str] = http.DEFAULT_ENDPOINT,
        *,
        token: str | Path | None = None,
        timeout_s: float = 10.0,
        resolver: AbstractResolver | None = None,
    ) -> None:
        """Connects to `servers`, `http://HOST:PORT` of any members or of their Service, in this order.

        `token` is the bearer token, or the `Path` of a file that contains it. `resolver` finds the addresses of the
        servers, by default from DNS. Raises `ValueError` for an invalid address or token.
        """
        self._endpoints = http.Endpoints(servers)
        self._token = http.BearerToken(token)
        self._timeout_s = timeout_s
        self._resolver = resolver
        self._opened: RetryingTransport | None = None
        self._highest_term = 0

    async def __aenter__(self) -> "Client":
        self._opened = RetryingTransport(HttpTransport(self._token, self._resolver), self._endpoints, self._timeout_s)
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._opened is not None:
            await self._opened.http.close()
            self._opened = None

    async def get(self, key: str, *, consistency: Consistency = "linearizable") -> Value | None:
        """Returns `None` if the key does not exist."""
        try:
            response = await self._read(key_path(key), consistency=consistency)
        except RequestRejected as error:
            if error.problem.kind == "no-such-key":
                return None
            raise
        return Value(response.body, revision_of(response))

    async def document(self, *, consistency: Consistency = "linearizable") -> Value:
        """The whole document, with the revision of its last change."""
        response = await self._read(http.DATA_PATH, consistency=consistency)
        return Value(response.body, revision_of(response))

    async def keys(self, prefix: str = "", *, consistency: Consistency = "linearizable") -> models.KeyValues:
        """All keys with this prefix. Raises `NotAnObject` if the document has no keys."""
        found = decode((await self._read(http.DATA_PATH, prefix=prefix, consistency=consistency)).body, _Listing)
        return models.KeyValues(
            found.revision, {key: Value(bytes(at.value), at.revision) for key, at in found.keys.items()}
        )

    async def send(self, request: HttpRequest, server: str | None = None) -> HttpResponse:
        """Any request, to this server, or to one that responds. A write is sent again only if it certainly was not
        executed."""
        safety = RetrySafety.READ_ONLY if request.method == "GET" else RetrySafety.NOT_IDEMPOTENT
        return await (self._call(request, safety) if server is None else self._call_one(server, request, safety))

    async def replace(self, document: Any, *, if_revision: int | None = None) -> int:
        """Replace the whole document, whatever its size. Returns the new revision.

        A document that is too large for one request is uploaded in pieces. Readers see the old one or the new one.
        """
        text = encode_value(document)
        if len(text) <= _MAX_REQUEST_BYTES or not text.startswith(b"{"):
            try:
                return await super().replace(msgspec.Raw(text), if_revision=if_revision)
            except RequestRejected as error:
                if error.problem.status != 413 or not text.startswith(b"{"):
                    raise
        async with self.session() as session:
            return await upload(session, text, if_revision)

    def session(self) -> WriteSession:
        """Session for writes that are repeated until a server responds, and take effect exactly once."""
        return WriteSession(self._transport)

    async def watch(
        self, after: int | None = None, *, prefix: str = "", reconnect_timeout_s: float = RECONNECT_TIMEOUT_S
    ) -> AsyncGenerator[models.ChangeSet, None]:
        """Every change after this revision (`None`: from now on), in order, resumed at another server if one fails.

        Raises `Compacted` if those changes are no longer kept, and the last error if no server is available for
        `reconnect_timeout_s`.
        """
        query = ({} if after is None else {"after": str(after)}) | ({"prefix": prefix} if prefix else {})
        events = resuming_events(self._transport, HttpRequest("GET", "/v1/events", query), reconnect_timeout_s)
        async with aclosing(events):
            async for event in events:
                if event.name == "change":
                    yield _change_set(event.data)

    async def leader(self) -> models.LeaderInfo:
        """The current leader. Its term is the fencing token, and never lower than in an earlier response.

        Raises `Unavailable` while there is no leader.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + self._timeout_s
        while True:
            response = await self._read("/v1/leader")
            leader = decode(response.body, models.LeaderInfo)
            if self._is_current(leader.term):
                return leader
            if now() > deadline:
                message = f"{response.server} still reports {leader.id} as the leader, which has been replaced"
                raise Unavailable(message, ProblemDetails(status=response.status))
            self._endpoints.report_failure(response.server)
            await asyncio.sleep(_STALE_LEADER_DELAY_S)

    async def watch_leader(
        self, *, reconnect_timeout_s: float = RECONNECT_TIMEOUT_S
    ) -> AsyncGenerator[models.LeaderInfo | None, None]:
        """The current leader and each later one; `None` while no leader is known. Raises the same errors as `watch`."""
        previous: tuple[object, ...] = ()
        events = resuming_events(self._transport, HttpRequest("GET", "/v1/leader/events"), reconnect_timeout_s)
        async with aclosing(events):
            async for event in events:
                if event.name != "leader":
                    continue
                seen = decode(event.data, _LeaderEvent)
                if self._is_current(seen.term) and (seen.id, seen.term, seen.address) != previous:
                    previous = seen.id, seen.term, seen.address
                    yield None if seen.id is None else decode(event.data, models.LeaderInfo)

    def _is_current(self, term: int) -> bool:
        self._highest_term = max(term, self._highest_term)
        return term == self._highest_term

    async def status(self, server: str | None = None) -> models.AgentStatus:
        """Status of this server, or of the one that responds, with its view of the cluster."""
        if server is None:
            return decode((await self._read("/v1/status")).body, models.AgentStatus)
        request = HttpRequest("GET", "/v1/status")
        return decode((await self._call_one(server, request, RetrySafety.READ_ONLY)).body, models.AgentStatus)

    async def members(self) -> tuple[models.MemberInfo, ...]:
        """The members as the leader sees them, or as another server does if the leader cannot be reached."""
        return decode_field(await self._ask_leader("/v1/members"), "members", tuple[models.MemberInfo, ...])

    async def _ask_leader(self, path: str) -> bytes:
        """What the leader tells, or another server if the leader cannot be reached."""
        leader = (await self.status()).leader_http
        if leader is not None and self._endpoints.first.startswith("http:"):
            self._endpoints.leader = f"http://{leader}"
        return (await self._call(HttpRequest("GET", path), RetrySafety.READ_ONLY, only_leader=True)).body

    async def remove_member(self, member: str, *, incarnation: str | None = None) -> None:
        """Remove a member for good (under this incarnation). Returns when the removal is committed."""
        query = {} if incarnation is None else {"incarnation": incarnation}
        request = HttpRequest("DELETE", f"/v1/members/{http.path_segment(member)}", query)
        await self._call(request, RetrySafety.NOT_IDEMPOTENT, only_leader=True)

    async def promote_member(self, member: str) -> None:
        """Make a learner a voter."""
        request = HttpRequest("POST", f"/v1/members/{http.path_segment(member)}/promote")
        await self._call(request, RetrySafety.IDEMPOTENT, only_leader=True)

    async def transfer_leadership(self, to: str | None = None) -> str:
        """Transfer leadership to a member (by default the most up-to-date one). Returns the new leader."""
        request = HttpRequest("POST", "/v1/transfer", body=msgspec.json.encode({"to": to}))
        safety = RetrySafety.NOT_IDEMPOTENT if to is None else RetrySafety.IDEMPOTENT
        return decode_field((await self._call(request, safety, only_leader=True)).body, "leader", str)

    async def services(self) -> ServiceList:
        """Leader Services as the leader sees them: it alone knows what keeps it from writing their routes."""
        return decode(await self._ask_leader("/v1/services"), ServiceList)

    async def move_service(self, name: str, to: str | None = None, *, namespace: str | None = None) -> str:
        """Lead a leader Service to another pod, by default to the best spare. Returns that pod."""
        return await self._move(f"/v1/services/{http.path_segment(name)}/move", to, namespace, "leader")

    async def leases(self) -> LeaseList:
        """Leases that the agents release when their holder has crashed, as the leader sees them: it releases them."""
        return decode(await self._ask_leader("/v1/leases"), LeaseList)

    async def elections(self) -> ElectionList:
        """Where programs that run once do, and who waits."""
        return decode(await self._ask_leader("/v1/elections"), ElectionList)

    async def move_election(self, name: str, to: str | None = None, *, namespace: str | None = None) -> str:
        """Have the program of an election stop, and start at another candidate. Returns where it runs then."""
        return await self._move(f"/v1/elections/{http.path_segment(name)}/move", to, namespace, "holder")

    async def release_election(self, name: str, *, namespace: str | None = None) -> str:
        """Let the next program of an election start, because the last one, which goes on without agents, has ended for
        sure. Returns where that ran."""
        path = f"/v1/elections/{http.path_segment(name)}/release"
        request = HttpRequest("POST", path, body=msgspec.json.encode({"namespace": namespace}))
        response = await self._call(request, RetrySafety.NOT_IDEMPOTENT, only_leader=True)
        return decode_field(response.body, "released", str)

    async def _move(self, path: str, to: str | None, namespace: str | None, result: str) -> str:
        request = HttpRequest("POST", path, body=msgspec.json.encode({"to": to, "namespace": namespace}))
        safety = RetrySafety.NOT_IDEMPOTENT if to is None else RetrySafety.IDEMPOTENT
        return decode_field((await self._call(request, safety, only_leader=True)).body, result, str)

    async def failover_history(self, server: str | None = None) -> tuple[Failover, ...]:
        """Recent changes of leader, oldest first, as this server saw them, or the one that responds."""
        request = HttpRequest("GET", "/v1/history")
        if server is None:
            response = await self._call(request, RetrySafety.READ_ONLY)
        else:
            response = await self._call_one(server, request, RetrySafety.READ_ONLY)
        return decode_field(response.body, "failovers", tuple[Failover, ...])

    async def pause(self, reason: str) -> None:
        """Stop automatic transfers, promotions and removals until `resume`."""
        body = msgspec.json.encode({"reason": reason})
        await self._call(HttpRequest("POST", "/v1/pause", body=body), RetrySafety.IDEMPOTENT)

    async def resume(self) -> None:
        await self._call(HttpRequest("DELETE", "/v1/pause"), RetrySafety.IDEMPOTENT)

    @asynccontextmanager
    async def snapshot(self) -> AsyncIterator[SnapshotStream]:
        """Snapshot of everything that one server has applied."""
        server = (await self._read("/v1/status")).server
        stream = self._transport.http.stream(server, HttpRequest("GET", "/v1/snapshot"), retries.STREAM_IDLE_TIMEOUT_S)
        try:
            async with aclosing(stream):
                head = await anext(stream)
                assert isinstance(head, HttpResponse)
                match retries.classify(head):
                    case retries.Succeeded():
                        yield SnapshotStream(server, head.headers, _chunks(stream))
                    case retries.Rejected(error) | retries.NotExecuted(error):
                        raise error
                    case _:
                        raise Unreachable(f"{server} responded {head.status} to a snapshot request")
        except http.RequestNotSent as error:
            raise Unreachable(str(error)) from error
        except http.NoResponse as error:
            raise Unreachable(str(error), response_timed_out=error.timed_out) from error

    async def drain(self) -> None:
        """Make the first server give up its leadership and leave the load balancer, before its process is stopped."""
        await self._call_one(self._endpoints.first, HttpRequest("POST", "/v1/drain"), RetrySafety.IDEMPOTENT)

    async def recover(self, cluster: str) -> str:
        """Make the first server continue alone although its cluster lost its quorum. Returns the id of the new cluster.

        `cluster` must be the id of the server's present cluster.
        """
        request = HttpRequest("POST", "/v1/recover", body=msgspec.json.encode({"cluster": cluster}))
        response = await self._call_one(self._endpoints.first, request, RetrySafety.NOT_IDEMPOTENT)
        return decode_field(response.body, "cluster", str)

    async def join(self, cluster: str) -> None:
        """Make the first server archive its volume and join this cluster with an empty one."""
        request = HttpRequest("POST", "/v1/recover", body=msgspec.json.encode({"join": cluster}))
        await self._call_one(self._endpoints.first, request, RetrySafety.NOT_IDEMPOTENT)

    async def _call_one(self, server: str, request: HttpRequest, safety: RetrySafety) -> HttpResponse:
        transport = RetryingTransport(self._transport.http, http.Endpoints(server), self._timeout_s)
        return await transport.call(request, safety)

    async def _read(self, path: str, **query: str) -> HttpResponse:
        return await self._call(HttpRequest("GET", path, query), RetrySafety.READ_ONLY)

    async def _call(self, request: HttpRequest, safety: RetrySafety, *, only_leader: bool = False) -> HttpResponse:
        return await self._transport.call(request, safety, only_leader=only_leader)

    @property
    def _transport(self) -> RetryingTransport:
        if self._opened is None:
            raise RuntimeError("open the client first: `async with Client(...) as client`")
        return self._opened


async def _chunks(stream: AsyncIterator[bytes | HttpResponse]) -> AsyncGenerator[bytes, None]:
    async for chunk in stream:
        assert isinstance(chunk, bytes)
        yield chunk


class _ListedValue(msgspec.Struct):
    revision: int
    value: msgspec.Raw


class _Listing(msgspec.Struct):
    revision: int
    keys: dict[str, _ListedValue]


_ABSENT = msgspec.Raw()


class _ChangeBody(msgspec.Struct):
    key: str | None = None
    value: msgspec.Raw = _ABSENT
    document: msgspec.Raw = _ABSENT


class _ChangeEvent(msgspec.Struct):
    revision: int
    changes: list[_ChangeBody]


class _LeaderEvent(msgspec.Struct):
    id: str | None
    term: int
    address: str | None = None


def _change_set(text: bytes) -> models.ChangeSet:
    event = decode(text, _ChangeEvent)
    changes = (Change(at.key, bytes(at.document if at.key is None else at.value) or None) for at in event.changes)
    return models.ChangeSet(event.revision, tuple(changes))


keep_earlier_names(
    __name__,
    {
        "Client.history": "failover_history",
        "Client.promote": "promote_member",
        "Client.remove": "remove_member",
        "Client.transfer": "transfer_leadership",
        "Client.watch(patience_s)": "reconnect_timeout_s",
        "Client.watch_leader(patience_s)": "reconnect_timeout_s",
        "Client.whole": "document",
        "SnapshotStream.pieces": "chunks",
    },
)
