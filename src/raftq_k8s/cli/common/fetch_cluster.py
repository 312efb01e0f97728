"""Fetches the state of the whole cluster from any one agent, for commands such as `raftq status`."""

import asyncio
import contextlib
import time
from collections.abc import Sequence
from http import HTTPStatus

import msgspec

from raftq_k8s.api.cluster_view import Answer, StatusReport, summarize
from raftq_k8s.client import AgentStatus, Client, ClientError, Failover, MemberInfo, RequestRejected
from raftq_k8s.client.http import HttpRequest
from raftq_k8s.client.models import decode
from raftq_k8s.node.status import MemberStatus
from raftq_k8s.util.control_loop import loop_time
from raftq_k8s.verdict.facts import ClusterView

_MEMBER_TIMEOUT_S = 1.0


async def fetch_cluster(client: Client) -> ClusterView:
    """Fetch the view of the whole cluster from the first agent that responds. Raises `ClientError`."""
    server = (await client.send(HttpRequest("GET", "/v1/status"))).server
    # Give this one agent the whole timeout, because it may have to wait for another member.
    try:
        return decode((await client.send(HttpRequest("GET", "/v1/cluster"), server)).body, ClusterView)
    except RequestRejected as error:
        if error.problem.status != HTTPStatus.NOT_FOUND:
            raise
    return await _ask_members(client)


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
