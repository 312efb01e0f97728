"""Finds the other members, either in the DNS records of a headless Service or in a fixed list.

One SRV query returns all pods of the Service and their Raft ports. An expected member that is missing from the answer
is looked up by its own DNS name. Discovery returns DNS names rather than IP addresses. A name is resolved again for
each connection attempt, so that pods can restart with different addresses. All names are queried with a trailing dot,
so that the resolver's search list does not multiply the queries.

An answer that a name does not exist is distinguished from a failed query. Neither removes a known peer (see
`poller.py`).
"""

import asyncio
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Protocol

import aiodns
import msgspec
import pycares

from raftq_k8s.raft.types import MemberId
from raftq_k8s.util.certificate_names import CLUSTER_DOMAIN

RESOLV_CONF = Path("/etc/resolv.conf")
DEFAULT_RAFT_PORT = 7400

QUERY_TIMEOUT_S = 0.4
QUERY_TRIES = 2
QUERY_DEADLINE_S = 1.25
"""Total seconds allowed for one DNS query, including its retry.

The first try may take 0.4 s, and the second 0.8 s. `DnsSource.discover` sends two batches of queries in sequence, so it
takes at most 2.5 s.
"""

_NEGATIVE = frozenset({pycares.errno.ARES_ENOTFOUND, pycares.errno.ARES_ENODATA})


class DiscoveredPeer(msgspec.Struct, frozen=True):
    """A member's name, and the host and port at which it accepts Raft connections. The host is usually a DNS name."""

    member: MemberId
    host: str
    port: int


class DiscoveryFailed(Exception):
    """The source could not determine the peers. Previously discovered peers remain valid."""

    def __init__(self, reason: str, configured: Sequence[DiscoveredPeer] = ()) -> None:
        super().__init__(reason)
        self.configured = configured
        """The peers that are expected from the settings. Discovery has not confirmed that their addresses exist."""


class PeerSource(Protocol):
    @property
    def name(self) -> str:
        """Name of the source, as used in metrics."""

    async def discover(self) -> Sequence[DiscoveredPeer]:
        """Return all peers that this source finds. Raises `DiscoveryFailed` if the lookup fails or times out."""

    def peer_in_pod(self, member: MemberId) -> DiscoveredPeer | None:
        """Return what `discover` will find for the pod `member`, or `None` if this source does not look for pods."""


class StaticSource:
    """A discovery source that always returns the same peers, such as those in the setting `peers`."""

    name = "static"

    def __init__(self, peers: Mapping[MemberId, tuple[str, int]]) -> None:
        self._peers = tuple(DiscoveredPeer(member, host, port) for member, (host, port) in peers.items())

    async def discover(self) -> tuple[DiscoveredPeer, ...]:
        return self._peers

    def peer_in_pod(self, member: MemberId) -> None:
        return None


class QueryFailure(msgspec.Struct, frozen=True):
    """A DNS query that failed, for example by timing out. An answer that the name does not exist is not a failure."""

    reason: str


class DnsSource:
    """Discovers the pods of a headless Service through the Kubernetes cluster's DNS."""

    name = "dns"

    def __init__(
        self,
        service: str,
        namespace: str,
        *,
        expected: Sequence[MemberId],
        domain: str,
        port: int = DEFAULT_RAFT_PORT,
        nameservers: Sequence[str] | None = None,
    ) -> None:
        """Create a source for the headless Service `service`.

        `port` is used for peers that are missing from the SRV answer and are found by their own DNS names.
        `nameservers` (each `host:port`) overrides the name servers in resolv.conf.
        """
        self._zone = f"{service}.{namespace}.svc.{domain}.".lower()
        self._srv_name = f"_raft._tcp.{self._zone}"
        self._expected = tuple(expected)
        self._groups = frozenset(member.rpartition("-")[0] for member in expected)
        self._port = port
        self._nameservers = nameservers

    async def discover(self) -> tuple[DiscoveredPeer, ...]:
        # Create a new resolver each time, because c-ares caches answers, including negative ones, for their TTL (30 s
        # in a cluster), and pycares cannot disable the cache. Creating a resolver takes less than a millisecond, and
        # also rereads resolv.conf.
        resolver = aiodns.DNSResolver(self._nameservers, timeout=QUERY_TIMEOUT_S, tries=QUERY_TRIES)
        try:
            return await self._discover(resolver)
        finally:
            await resolver.close()

    def peer_in_pod(self, member: MemberId) -> DiscoveredPeer:
        return DiscoveredPeer(member, self._name(member), self._port)

    async def _discover(self, resolver: aiodns.DNSResolver) -> tuple[DiscoveredPeer, ...]:
        service = await _query(resolver, self._srv_name, "SRV")
        found = {} if isinstance(service, QueryFailure) else self._peers_in(service)
        missing = [member for member in self._expected if member not in found]
        by_name = await asyncio.gather(*(_has_address(resolver, self._name(member)) for member in missing))
        for member, answer in zip(missing, by_name, strict=True):
            if answer is True:
                found[member] = self.peer_in_pod(member)
        failures = [answer.reason for answer in (service, *by_name) if isinstance(answer, QueryFailure)]
        if failures and not found:
            raise DiscoveryFailed(failures[0], [self.peer_in_pod(member) for member in self._expected])
        if service and not found:
            raise DiscoveryFailed(
                f"the DNS records of the Service {self._zone} contain no member names; check that this Service is the "
                "serviceName of the StatefulSet"
            )
        return tuple(found.values())

    def _peers_in(self, records: Sequence[object]) -> dict[MemberId, DiscoveredPeer]:
        found: dict[MemberId, DiscoveredPeer] = {}
        for record in records:
            if not isinstance(record, pycares.SRVRecordData) or not record.port:
                continue
            label, _, zone = record.target.lower().rstrip(".").partition(".")
            if f"{zone}." == self._zone and self._is_member_name(label):
                member = MemberId(label)
                found[member] = DiscoveredPeer(member, self._name(member), record.port)
        return found

    def _name(self, member: MemberId) -> str:
        return f"{member}.{self._zone}"

    def _is_member_name(self, label: str) -> bool:
        """Return whether `label` is the name of a pod of the members' StatefulSet, with any ordinal.

        This accepts pods beyond the expected members, but excludes unrelated pods that the Service selects.
        """
        group, _, ordinal = label.rpartition("-")
        return group in self._groups and ordinal.isdecimal()


async def _has_address(resolver: aiodns.DNSResolver, name: str) -> bool | QueryFailure:
    """Return whether the DNS name has an IPv4 or IPv6 address.

    Return a `QueryFailure` if no address was found and one of the two queries failed.
    """
    answers = await asyncio.gather(_query(resolver, name, "A"), _query(resolver, name, "AAAA"))
    if any(answer and not isinstance(answer, QueryFailure) for answer in answers):
        return True
    return next((answer for answer in answers if isinstance(answer, QueryFailure)), False)


async def _query(resolver: aiodns.DNSResolver, name: str, kind: str) -> list[object] | QueryFailure:
    """Return the DNS records of type `kind` for `name`, or a `QueryFailure` if the query fails.

    The list is empty if the name does not exist or has no such records.
    """
    try:
        async with asyncio.timeout(QUERY_DEADLINE_S):
            result = await resolver.query_dns(name, kind)
    except TimeoutError:
        return QueryFailure(f"the DNS query for the {kind} records of {name} timed out after {QUERY_DEADLINE_S} s")
    except aiodns.error.DNSError as error:
        code, sentence = error.args
        if code in _NEGATIVE:
            return []
        return QueryFailure(f"the DNS query for the {kind} records of {name} failed: {sentence}")
    record_type = aiodns.query_type_map[kind]
    return [record.data for record in result.answer if record.type == record_type]


def cluster_domain(resolv_conf: str) -> str:
    """Return the Kubernetes cluster's DNS domain from the text of a resolv.conf file, or else `CLUSTER_DOMAIN`.

    The kubelet writes the search list as `NAMESPACE.svc.DOMAIN svc.DOMAIN DOMAIN`.
    """
    search_list: list[str] = []
    for words in map(str.split, resolv_conf.splitlines()):
        if words[:1] == ["search"]:
            search_list = words[1:]  # as in glibc, the last such line counts
    for domain in search_list:
        if found := re.fullmatch(r"svc\.(.+?)\.?", domain):
            return found[1]
    return CLUSTER_DOMAIN


def local_cluster_domain(path: Path = RESOLV_CONF) -> str:
    """Apply `cluster_domain` to the file at `path`. Return `CLUSTER_DOMAIN` if the file is unreadable."""
    try:
        return cluster_domain(path.read_text(errors="replace"))
    except OSError:
        return CLUSTER_DOMAIN
