"""Names the clients that the agents have refused because they did not use TLS, and warns of accepted plain tokens."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.output import format_seconds
from raftq_k8s.cli.remote.release_tls import ReleaseTls
from raftq_k8s.client import Client, ClientError
from raftq_k8s.client.http import HttpRequest
from raftq_k8s.client.models import decode
from raftq_k8s.status.plain_clients import REPORTED_FOR_S
from raftq_k8s.status.verdict.facts import ClusterView
from raftq_k8s.util.agent_address import TLS_PATH

CHECK = "TLS"


async def examine(
    view: ClusterView, client: Client, find_pod: Callable[[str], Awaitable[str | None]] | None
) -> list[Finding]:
    """Run both checks. `find_pod` returns the name of the pod with an IP address, if it can be found."""
    addresses = {each.address for member in view.members for each in member.plain_clients if each.address}
    pods = {}
    if find_pod is not None:
        pods = dict(zip(addresses, await asyncio.gather(*map(find_pod, addresses)), strict=True))
    try:
        tls = decode((await client.send(HttpRequest("GET", TLS_PATH))).body, ReleaseTls)
    except ClientError:  # other checks report an unreachable agent
        tls = ReleaseTls()
    return [*check_refused_clients(view, pods), *check_setting(tls)]


def check_refused_clients(view: ClusterView, pods: Mapping[str, str | None]) -> Iterator[Finding]:
    """Yield one finding for all refused clients, if there are any. `pods` has the names of pods by IP address."""
    ages_s: dict[str, float] = {}
    has_sent_token = False
    for member in view.members:
        for each in member.plain_clients:
            if each.address is None:
                name = f"a client in the pod of {member.name} or behind a port-forward"
            else:
                name = f"the pod {pod}" if (pod := pods.get(each.address)) else f"the address {each.address}"
            ages_s[name] = min(each.refused_s_ago, ages_s.get(name, REPORTED_FOR_S))
            has_sent_token |= each.has_sent_token
    if not ages_s:
        return
    clients = ", ".join(f"{name} ({format_seconds(age_s)} ago)" for name, age_s in sorted(ages_s.items()))
    advice = "switch each client to https (see docs/tls.md#switch-the-clients)"
    if has_sent_token:
        advice += ". A valid token has crossed the network in plain text, so rotate it (see docs/security.md)"
    advice += f". This warning ends {format_seconds(REPORTED_FOR_S)} after the last refusal"
    yield Finding.warning(CHECK, f"the agents refused plain HTTP from {clients}", advice)


def check_setting(tls: ReleaseTls) -> Iterator[Finding]:
    if tls.enabled and tls.accepts_plain_tokens:
        yield Finding.warning(
            CHECK,
            "the agents accept tokens in plain text from other pods, because tls.only is false (http_tls_only=off)",
            "switch those clients to https, and then delete that value (see docs/tls.md#turn-tls-off-or-on)",
        )
