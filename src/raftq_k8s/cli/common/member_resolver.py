"""Lets a command in a pod reach the members without waiting for a DNS cache.

An agent redirects some requests to the DNS name of the leader's pod. For 30 seconds after that pod was created, the
cluster's DNS may have its previous address or none. The agent knows the current one.
"""

import socket

from aiohttp.abc import AbstractResolver, ResolveResult

from raftq_k8s.client import Client, ClientError
from raftq_k8s.client.http import HttpRequest
from raftq_k8s.client.models import decode_field
from raftq_k8s.proxy.leader_choice import ListedMember
from raftq_k8s.transport.dialer import UncachedResolver


async def _fetch_members(client: Client) -> tuple[ListedMember, ...]:
    try:
        response = await client.send(HttpRequest("GET", "/v1/members"))
        return decode_field(response.body, "members", tuple[ListedMember, ...])
    except ClientError:
        return ()


async def fetch_pod_ips(client: Client) -> dict[str, str]:
    """Return the IP address of each member that is connected to the client's agent. A failure returns none."""
    return {each.name: each.pod_ip for each in await _fetch_members(client) if each.pod_ip}


class MemberResolver(AbstractResolver):
    """Resolves the name of a member's pod by asking an agent, and any other name with DNS."""

    def __init__(self, agent: Client) -> None:
        self._agent = agent

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        is_pod_name = host.endswith(".svc") and host.count(".") == 3  # POD.SERVICE.NAMESPACE.svc
        for member in await _fetch_members(self._agent) if is_pod_name else ():
            if member.pod_ip and member.http_address == f"{host}:{port}":
                family = socket.AF_INET6 if ":" in member.pod_ip else socket.AF_INET
                return [ResolveResult(hostname=host, host=member.pod_ip, port=port, family=family, proto=0, flags=0)]
        return await UncachedResolver().resolve(host, port, family)

    async def close(self) -> None:
        """Do nothing, because no resources are kept between queries."""
