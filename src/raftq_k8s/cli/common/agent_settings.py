"""Reads the settings of a running agent."""

import asyncio
from collections.abc import Mapping
from typing import Any

from raftq_k8s.client import Client, ClientError
from raftq_k8s.client.http import HttpRequest
from raftq_k8s.client.models import decode_field
from raftq_k8s.config.resolve import parse_priorities, split_member_name

_REQUEST = HttpRequest("GET", "/v1/diagnostics")
_TIMEOUT_S = 3.0


async def fetch_settings(client: Client, server: str | None = None) -> dict[str, Any] | None:
    """Return the settings that differ from their defaults, or `None` if the agent is silent or refuses the token.

    `server` is a URL or a member's `HOST:PORT`. By default, any of the client's servers answers.
    """
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            response = await (client.send(_REQUEST) if server is None else client.send_once(_REQUEST, server))
        return decode_field(response.body, "settings", dict[str, Any])
    except (ClientError, TimeoutError):
        return None


def find_rival_preference(leader: str, settings: Mapping[str, Any]) -> str | None:
    """Return the name of a setting that may prefer another member to `leader`, or `None` if there is none."""
    priorities = parse_priorities(settings.get("leader_priority", ""))
    own = priorities.pop(split_member_name(leader)[1], 0)
    best_other = max([0, *priorities.values()])
    if own < best_other:
        return "leader_priority"
    return "leader_zone" if own == best_other and settings.get("leader_zone") else None
