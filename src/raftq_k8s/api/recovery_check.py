"""Asks the other members for their status before `POST /v1/recover`. `status/recovery.py` judges the answers."""

import asyncio
from typing import Final

import aiohttp
import msgspec
from aiohttp import web

from raftq_k8s.api.cluster import ClusterApi
from raftq_k8s.api.member_client import (
    REQUEST_ERRORS,
    Credentials,
    MemberClient,
    MemberWithoutTls,
    UnexpectedStatus,
    describe_failure,
)
from raftq_k8s.node.status import MemberStatus, NodeStatus
from raftq_k8s.raft.types import ClusterId
from raftq_k8s.status.recovery import compare_with_peers, is_refusal

PEER_TIMEOUT_S: Final = 3.0
"""Seconds for all attempts to reach one member. Clients wait longer for the response."""


async def find_refusal(cluster: ClusterApi, old: ClusterId, request: web.BaseRequest) -> str | None:
    """Return why the other members rule out that this member replaces the cluster `old`, or `None` if they do not."""
    node = cluster.raftq
    own = node.status()
    if own.leader is not None or own.cluster != old:  # the operation itself refuses, and gives that reason
        return None
    credentials = cluster.credentials_of(request)
    others = [member for member in node.members.statuses() if member.name != own.member]
    async with cluster.parts.member_client() as client:
        answers = await asyncio.gather(*(_ask(client, member, credentials) for member in others))
    statuses = [answer for answer in answers if isinstance(answer, NodeStatus)]
    withheld: dict[str, str] = {
        member.name: answer for member, answer in zip(others, answers, strict=True) if isinstance(answer, str)
    }
    return compare_with_peers(node.status(), statuses, withheld)


async def _ask(client: MemberClient, member: MemberStatus, credentials: Credentials | None) -> NodeStatus | str | None:
    """Return the member's status, or else the cause of the failure if the member runs, or `None` if it is down."""
    try:
        if member.http_address is None:
            raise ValueError("the member's HTTP address is unknown")
        async with asyncio.timeout(PEER_TIMEOUT_S):
            status = await client.get_json(member.http_address, "/v1/status", NodeStatus, credentials)
        if status.member != member.name:
            raise ValueError(f"another agent responded at the member's address, {member.http_address}")
    except REQUEST_ERRORS as error:
        return describe_failure(error) if member.connected or _has_responded(error) else None
    return status


def _has_responded(error: Exception) -> bool:
    if isinstance(error, UnexpectedStatus):
        return is_refusal(error.status)
    return isinstance(error, aiohttp.ClientSSLError | MemberWithoutTls | msgspec.MsgspecError)
