"""Fetches the state of the whole cluster from any one agent, for commands such as `raftq status`."""

import asyncio
import contextlib
import time
from collections.abc import Sequence
from http import HTTPStatus

import msgspec

from raftq_k8s.api.cluster_view import Answer, StatusReport, summarize
from raftq_k8s.cli.common.client_options import CommandClient
from raftq_k8s.client import AgentStatus, Client, ClientError, Failover, MemberInfo, RequestRejected
from raftq_k8s.client.http import HttpRequest, HttpResponse
from raftq_k8s.client.models import decode
from raftq_k8s.node.status import MemberStatus
from raftq_k8s.util.control_loop import loop_time
from raftq_k8s.verdict.facts import ClusterView

_MEMBER_TIMEOUT_S = 1.0
_OTHER_SERVERS_TIMEOUT_S = 3.0
_STATUS = HttpRequest("GET", "/v1/status")
_EMPTY, _EXCLUDED, _WORKING = range(3)


class _Membership(msgspec.Struct, frozen=True):
    """The fields of `/v1/status` that show whether an agent takes part in a cluster."""

    cluster: str | None = None
    fenced: str | None = None


async def fetch_cluster(client: Client) -> ClusterView:
    """Fetch the view of the whole cluster from one agent, preferably a working member. Raises `ClientError`."""
    server = await _choose_server(client)
    # Give this one agent the whole timeout, because it may have to wait for another member.
    try:
        return decode((await client.send(HttpRequest("GET", "/v1/cluster"), server)).body, ClusterView)
    except RequestRejected as error:
        if error.problem.status != HTTPStatus.NOT_FOUND:
            raise
    return await _ask_members(client)


async def _choose_server(client: Client) -> str:
    """Return the first agent that responds, unless it has no cluster or is excluded, and another server knows more.

    An empty member knows no other members, so its view would hide a lost quorum.
    """
    best = await client.send(_STATUS)
    others = [each for each in client.servers if each != best.server] if isinstance(client, CommandClient) else []
    if not others or _rank(best) == _WORKING:
        return best.server
    requests = [asyncio.create_task(client.send_once(_STATUS, each)) for each in others]
    try:
        for request in asyncio.as_completed(requests, timeout=_OTHER_SERVERS_TIMEOUT_S):
            with contextlib.suppress(ClientError, TimeoutError):
                best = max(best, await request, key=_rank)
            if _rank(best) == _WORKING:
                break
    finally:
        for task in requests:
            task.cancel()
        await asyncio.gather(*requests, return_exceptions=True)
    return best.server


def _rank(response: HttpResponse) -> int:
    """Return how much an agent knows about the cluster, judging by its response to `/v1/status`."""
    try:
        status = msgspec.json.decode(response.body, type=_Membership)
    except msgspec.MsgspecError:
        return _EMPTY
    return _EMPTY if status.cluster is None else _EXCLUDED if status.fenced else _WORKING


async def _ask_members(client: Client) -> ClusterView:
    """Build the cluster view by querying each reachable member.

    This is the fallback for agents of version 0.1.0, which have no `/v1/cluster` route.
    """
    asked = await client.status()
    members = await client.members() if asked.cluster is not None else ()
    statuses = msgspec.convert(members, tuple[MemberStatus, ...], from_attributes=True)

    def answer(status: AgentStatus, failovers: Sequence[Failover]) -> Answer:
        return Answer(loop_time(), msgspec.convert(status, StatusReport, from_attributes=True), statuses, failovers)

    async def ask(member: MemberInfo) -> None:
        with contextlib.suppress(ClientError, TimeoutError):
            async with asyncio.timeout(_MEMBER_TIMEOUT_S):
                status = await client.status(member.http_address)
                if (status.member, status.cluster) == (member.name, asked.cluster):
                    answers[status.member] = answer(status, await client.failover_history(member.http_address))

    answers = {asked.member: answer(asked, await client.failover_history())}
    await asyncio.gather(*(ask(member) for member in members if member.http_address))
    return summarize(asked.member, answers, {}, loop_time(), time.time())
