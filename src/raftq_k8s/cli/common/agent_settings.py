"""Reads the settings of a running agent."""

import asyncio
from collections.abc import Collection, Mapping
from http import HTTPStatus
from typing import Any

from raftq_k8s.client import Client, ClientError
from raftq_k8s.client.http import HttpRequest
from raftq_k8s.client.models import decode_field
from raftq_k8s.config.resolve import parse_priorities, split_member_name

_REQUEST = HttpRequest("GET", "/v1/diagnostics")
_TIMEOUT_S = 3.0


async def fetch_settings(client: Client, server: str | None = None) -> dict[str, Any] | None:
    """Return the settings that differ from their defaults, or `None` if `server` refuses the token.

    `server` is a URL or a member's `HOST:PORT`. By default, any of the client's servers answers. After any other
    failure, the result is empty.
    """
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            response = await (client.send(_REQUEST) if server is None else client.send_once(_REQUEST, server))
        if response.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            return None
        return decode_field(response.body, "settings", dict[str, Any])
    except (ClientError, TimeoutError):
        return {}


def describe_rival_preference(leader: str, members: Collection[str], settings: Mapping[str, Any]) -> str | None:
    """Say why a setting may move the leadership from `leader` to another of `members`, or return `None`."""
    priorities = parse_priorities(settings.get("leader_priority", ""))
    ranks = {name: priorities.get(split_member_name(name)[1], 0) for name in (leader, *members)}
    own = ranks.pop(leader)
    if better := [name for name, rank in ranks.items() if rank > own]:
        return f"leader_priority prefers {', '.join(better)}, so the leadership may move again after a minute"
    if (zone := settings.get("leader_zone")) and own in ranks.values():
        return f"if {leader} is not in the leader_zone {zone}, the leadership may move to that zone after a minute"
    return None
