"""Finds members whose rules for expiring keys differ. The leader's own rules apply, so a failover would change them."""

import asyncio
from collections.abc import Mapping

from raftq_k8s.cli.common.agent_queries import fetch_settings
from raftq_k8s.cli.common.client_options import CommandClient
from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.doctor.preferences import settings_in_manifest
from raftq_k8s.config.expiry_rules import format_expiry_rules, parse_expiry_rules
from raftq_k8s.config.settings import ConfigError
from raftq_k8s.status.verdict.facts import ClusterView, MemberView

EXPIRY = "expiry"
_ADVICE = (
    "the leader's own rules apply, so a new leader may delete keys earlier than you expect; let the rollout finish, or "
    "give all members the same value; see docs/data.md#expire-keys"
)


async def examine_expiry(view: ClusterView, client: CommandClient) -> list[Finding]:
    rules = await asyncio.gather(*(_read_rules(member, client) for member in view.members))
    return compare_rules({member.name: each for member, each in zip(view.members, rules, strict=True)})


def compare_rules(rules: Mapping[str, str | None]) -> list[Finding]:
    """Compare the members' rules, each from `format_expiry_rules` or `None` if unknown. Say nothing if none has any."""
    groups: dict[str | None, list[str]] = {}
    for name, text in rules.items():
        groups.setdefault(text, []).append(name)
    unknown = groups.pop(None, None)
    if not any(groups):
        return []
    found = "; ".join(f"{text or 'no rules'} on {', '.join(names)}" for text, names in groups.items())
    if unknown:
        found += f"; unknown on {', '.join(unknown)}"
    if len(groups) == 1:
        return [Finding.ok(EXPIRY, f"expireKeys (expire_keys) is {found}")]
    return [Finding.warning(EXPIRY, f"expireKeys (expire_keys) differs between the members: {found}", _ADVICE)]


async def _read_rules(member: MemberView, client: CommandClient) -> str | None:
    """Ask the member's agent, or use its pod's manifest if it refuses the token. Return `None` if neither tells."""
    if member.http_address is None or member.problem is not None:
        return None
    settings = await fetch_settings(client, member.http_address)
    if settings is None:
        pods = (each for each in (client.remote.pods if client.remote else ()) if each.metadata.name == member.name)
        text = next((settings_in_manifest(pod, ["expire_keys"]).get("expire_keys") for pod in pods), None)
    else:
        text = settings.get("expire_keys", "") if settings else None  # a response has at least the member's name
    try:
        return None if text is None else format_expiry_rules(parse_expiry_rules(text))
    except ConfigError:  # a later version may accept other rules
        return None
