"""Decides from the reports of several agents where the proxy forwards to. This module reads no clock and does no I/O.

1. A Raft term has at most one leader, so one report is enough, and the leader with the highest term wins.
2. That leader is confirmed while some agent's latest report names it and is recent. An agent that knows no leader
   withdraws only its own confirmation, even in a higher term, because it may be cut off from a healthy cluster.
3. A lower term wins only after `FORGET_TERM_S` without a confirmation. An agent that wakes up from a freeze therefore
   cannot bring back a former leader, but a reinstalled cluster, whose terms start again, is followed. An agent
   announces a leader only once, so a report that came too early is kept until that agent reports again or is lost.
4. Only the agents given with `--server` define the members. Any other agent may name only one of these members, because
   the address of a deleted pod can pass to an agent of another cluster.
5. A former leader that holds its label counts as the leader of the term in which it led. Its report never replaces a
   higher term, not even after `FORGET_TERM_S`.
6. If `--server` is a headless Service, DNS can still give such an address, so even that agent may be of another
   cluster. An agent then counts only if all members that it lists are pods of that Service (`find_foreign_member`).
"""

import math
from collections.abc import Collection, Mapping, Sequence

import msgspec

FORGET_TERM_S = 5.0


class ListedMember(msgspec.Struct, frozen=True):
    """The fields that the proxy needs of a member in `/v1/members`."""

    name: str
    http_address: str | None = None
    pod_ip: str | None = None
    pod_ports: Mapping[str, int] = {}


def find_foreign_member(members: Sequence[ListedMember], service: str) -> str | None:
    """Return the address of a member that is not a pod of the headless Service with the host name `service`.

    Either name may have `.svc` and the cluster's domain, so only the Service's name and namespace are compared.
    """
    suffix = service.lower().split(".")[:2]
    addresses = (each.http_address for each in members if each.http_address)
    return next((each for each in addresses if each.rpartition(":")[0].split(".")[1:3] != suffix), None)


class LeaderChoice:
    """Members are identified by the `host:port` of their HTTP API, and so is every agent that is not in `servers`."""

    def __init__(self, servers: Collection[str], max_age_s: float) -> None:
        """Start without a leader. A report confirms a leader for `max_age_s` seconds."""
        self._servers = servers
        self._max_age_s = max_age_s
        self.leader: str | None = None
        """The last known leader, whether it is still confirmed or not."""
        self.members: dict[str, str] = {}
        """The address of each member, by name."""
        self.term = 0
        self._term_expires = -math.inf
        self._confirmations: dict[str, float] = {}
        self._outranked: dict[str, tuple[str | None, int]] = {}
        """The latest report of each agent whose term was too low."""
        self._listed: dict[str, dict[str | None, ListedMember]] = {}
        """The members that each agent has last listed, by address."""

    def is_confirmed(self, now: float) -> bool:
        return any(now - at < self._max_age_s for at in self._confirmations.values())

    def pod_ip(self, member: str) -> str | None:
        """Return the IP address of a member's pod, if an agent reports it. The member's own report takes precedence."""
        return next((each.pod_ip for each in self._reports_on(member) if each.pod_ip), None)

    def pod_ports(self, member: str) -> Mapping[str, int]:
        """Return the named ports of a member's pod, if an agent reports them, with the same precedence."""
        return next((each.pod_ports for each in self._reports_on(member) if each.pod_ports), {})

    def _reports_on(self, member: str) -> list[ListedMember]:
        lists = self._listed.get(member, {}), *self._listed.values()
        return [each[member] for each in lists if member in each]

    def leader_reported(self, agent: str, leader: str | None, term: int, now: float) -> None:
        """Record that `agent` is in `term`, and follows `leader` or knows no leader."""
        self._keep_term(now)
        if term < self.term and now < self._term_expires:
            self._outranked[agent] = leader, term
            return
        self._outranked.pop(agent, None)
        if leader is None or not (agent in self._servers or leader in self.members.values()):
            self._confirmations.pop(agent, None)
            return
        if (leader, term) != (self.leader, self.term):
            self.leader = leader
            self.term = term
            self._confirmations = {}
        self._confirmations[agent] = now
        self._keep_term(now)

    def reconsider(self, now: float) -> None:
        """Accept the reports of a lower term if the higher term has expired. Call this regularly."""
        for agent, (leader, term) in [*self._outranked.items()]:
            self.leader_reported(agent, leader, term, now)

    def holder_reported(self, agent: str, holder: str | None, term: int, now: float) -> None:
        """Record that `holder` led in `term`, and that `agent` has confirmed its label with the Kubernetes API."""
        if term >= self.term:
            self.leader_reported(agent, holder, term, now)

    def members_reported(self, agent: str, members: Sequence[ListedMember]) -> None:
        self._listed[agent] = {each.http_address: each for each in members}
        # An agent that has just restarted lists no members at first, and then lists them without their addresses.
        if agent in self._servers and members:
            addresses = {each.name: each.http_address or self.members.get(each.name) for each in members}
            self.members = {name: address for name, address in addresses.items() if address}

    def agent_lost(self, agent: str, now: float) -> None:
        """Discard the reports of an agent that no longer responds."""
        self._keep_term(now)
        self._confirmations.pop(agent, None)
        self._outranked.pop(agent, None)
        self._listed.pop(agent, None)

    def _keep_term(self, now: float) -> None:
        if self.is_confirmed(now):
            self._term_expires = now + FORGET_TERM_S
