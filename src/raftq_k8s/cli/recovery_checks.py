"""Finds out whether a member is a poor choice for `raftq recover`, before the command asks for confirmation.

A check that gets no response finds nothing, because it must not prevent a recovery.
"""

import asyncio
import contextlib
from typing import Any

from raftq_k8s.cli.common.client_options import CommandClient
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.client import AgentStatus, ClientError
from raftq_k8s.client.http import HttpRequest
from raftq_k8s.client.models import decode, decode_field

_PEER_TIMEOUT_S = 3.0


async def find_refusal(client: CommandClient, chosen: AgentStatus) -> str | None:
    """Return why the member must not be recovered, or `None` if there is no such reason.

    This reads the agent's settings, because its health route reports a drain like `nofailover`, and the restart of a
    recovery ends a drain.
    """
    try:
        response = await client.send_once(HttpRequest("GET", "/v1/diagnostics"), client.servers[0])
        settings = decode_field(response.body, "settings", dict[str, Any])
    except ClientError:
        return None
    if settings.get("nofailover") != "on":
        return None
    remedy = "turn that setting off, restart the agent, and repeat this command"
    if namespace := settings.get("namespace"):
        place = selected().in_namespace(namespace)
        remedy = (
            "remove the pod's ordinal from the chart value nofailover, and upgrade the Helm release without --wait. "
            "Without the chart, turn the setting off in the StatefulSet. A rollout stalls without a quorum, so then "
            f"delete the pod yourself ({place.kubectl(f'delete pod {chosen.member}')}), and repeat this command"
        )
    return (
        f"cannot recover {chosen.member}, because it has the setting nofailover, so the new cluster would never have a "
        f"leader; nothing was changed. To recover this member, {remedy}"
    )


async def find_warnings(client: CommandClient, chosen: AgentStatus) -> list[str]:
    """Return the signs that another member has writes which the recovery of `chosen` would lose."""
    warnings = []
    if chosen.fenced is not None:
        reason = f": {selected().fill_in(chosen.waiting_for)}" if chosen.waiting_for else ""
        warnings.append(f"{chosen.member} is excluded from its cluster ({chosen.fenced}){reason}")
    for peer in await _ask_peers(client, chosen):
        if has_newer_log(peer, chosen):
            excluded = f", which is excluded from the cluster ({peer.fenced})," if peer.fenced else ""
            warnings.append(
                f"{peer.member}{excluded} has a newer log ({_describe_log(peer)}) than {chosen.member} "
                f"({_describe_log(chosen)}), so this recovery may lose writes that {peer.member} has (see "
                "docs/recovery.md#the-quorum-is-lost)"
            )
    return warnings


def has_newer_log(peer: AgentStatus, chosen: AgentStatus) -> bool:
    """Compare two logs as a Raft election does."""
    return (peer.last_term or 0, peer.last_index) > (chosen.last_term or 0, chosen.last_index)


def _describe_log(status: AgentStatus) -> str:
    term = "" if status.last_term is None else f" in term {status.last_term}"
    return f"up to index {status.last_index}{term}"


async def _ask_peers(client: CommandClient, chosen: AgentStatus) -> list[AgentStatus]:
    """Return the status of each member of the same cluster that responds, in the order of their names."""
    # An excluded member may not know the addresses of its peers, so the pods are preferred.
    servers = [] if client.remote is None else client.remote.servers
    if not servers:
        with contextlib.suppress(ClientError):
            servers = [each.http_address for each in await client.members() if each.http_address]
    statuses = await asyncio.gather(*(_ask(client, server) for server in servers))
    peers = {each.member: each for each in statuses if each is not None and each.cluster == chosen.cluster}
    return [peers[name] for name in sorted(peers) if name != chosen.member]


async def _ask(client: CommandClient, server: str) -> AgentStatus | None:
    try:
        async with asyncio.timeout(_PEER_TIMEOUT_S):
            return decode((await client.send_once(HttpRequest("GET", "/v1/status"), server)).body, AgentStatus)
    except (ClientError, TimeoutError):
        return None
