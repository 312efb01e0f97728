"""Decides which agent a wrapper asks next, and whether a response comes from the wrapper's own cluster.

This module does no I/O, and all times are passed in as milliseconds of one local clock. `wrapper/agents.py` carries out
its decisions, and the tests drive it with simulated clusters.

Responses list the members' IP addresses, so that a wrapper can fail over without DNS or the Kubernetes API. However, a
pod of another raftq cluster can inherit such an address, and would let a second instance of the program run. Agents
therefore name their cluster in each response, and the wrapper follows these rules:

 1. *`--server` defines the cluster.* Its responses are accepted whichever cluster they name, because a recovery, a
    restore and a reinstallation all create a new cluster ID.
 2. *Any other address must name the same cluster.* Otherwise its response counts as a failure, and has no other effect.
    The request names the cluster too, so that an agent of another cluster does nothing.
 3. *`--server` is asked again*, on a new connection, 10 seconds after the cluster ID has changed, and then whenever the
    time since the change has doubled. The reason is that `--server` itself can lead to another cluster while a node's
    kube-proxy is out of date. A wrapper stays in that cluster at most about twice as long as `--server` was wrong.

A wrapper stays with an agent that works. After a failure it makes one pass through all addresses, called a *round*:

 - A hint at the Raft leader is followed once per address and round, unless that address has just timed out.
 - Until an agent responds at a member's address, `--server` follows each such address. Behind a service mesh, nothing
   else may work.
 - Otherwise the members are asked in the listed order, then `--server`, and last the addresses that have just timed
   out. Those are skipped if the round has already had a timeout and a response, because a new leader may appear soon.
"""

import math
from collections.abc import Sequence
from enum import Enum, auto

type Address = tuple[str, int]

CHECK_MS = 10_000.0
"""Shortest time in milliseconds between two returns to `--server` (rule 3)."""
_SILENT_MS = 3000.0
"""Milliseconds for which an address counts as having just timed out. A Raft election is normally over by then."""


class AgentFailure(Enum):
    DECLINED = auto()
    """An agent of the wrapper's cluster responded with an error."""
    NO_AGENT = auto()
    """The connection failed, or the response did not come from an agent of the wrapper's cluster."""
    TIMEOUT = auto()
    """The connection attempt or the request timed out."""


class AgentChoice:
    def __init__(self, given: Sequence[Address]) -> None:
        """Create the state of one wrapper. `given` contains the addresses from `--server`, and must not be empty."""
        self.given = tuple(given)
        self.members: tuple[Address, ...] = ()
        """Addresses of the members, with the Raft leader first."""
        self.address = self.given[0]
        """Address to which the next request goes."""
        self.server = self.given[0]
        """The address from `--server` that is tried first. When it fails, the next one takes its place."""
        self.cluster: str | None = None
        """ID of the wrapper's cluster. It is `None` until an agent at `--server` has named one."""
        self._changed_at = -math.inf
        self._check_at = math.inf
        """Time at which `--server` is to be asked again."""
        self._is_checking = False
        self._asks_server = False
        """Whether rule 1 applies to the open request."""
        self._failures: dict[Address, AgentFailure] = {}
        """Addresses that have failed in this round."""
        self._hints: set[Address] = set()
        """Addresses of Raft leaders to which hints have led in this round."""
        self._timed_out_at: dict[Address, float] = {}

    # ---------------------------------------------------------------------------------------------------------- cluster

    def return_to_server(self, now: float) -> bool:
        """Select `--server` if it is time to ask it again, and return whether the caller must open a new connection.

        Call this only before a request that is not in a hurry.
        """
        if now < self._check_at or self._failures:
            return False
        self.address = self.server
        self._check_at = now + CHECK_MS
        self._is_checking = True
        return True

    def begin_request(self, *, is_resolved: bool = True) -> str | None:
        """Record that a request goes to `address`, and return the cluster ID that the request must name, if any.

        `is_resolved` is false if `address` has a host name that may no longer resolve to the connection's IP address.
        Such a connection is no more trustworthy than one to a member's address.
        """
        self._asks_server = self.address in self.given and is_resolved
        return None if self._asks_server else self.cluster

    def accepts(self, cluster: str | None) -> bool:
        """Return whether the response to the open request may be used. `cluster` is the ID that the response names."""
        return self._asks_server or cluster == self.cluster

    def learn(self, now: float, cluster: str | None, members: Sequence[Address], *, is_success: bool) -> None:
        """Record an accepted response. Unless it is a success, call `fail` or `restart_round` next."""
        if members:
            self.members = tuple(members)
        if cluster is not None and cluster != self.cluster:  # an agent that is still starting names no cluster
            self.cluster = cluster
            self._changed_at = now
            self._check_at = now + CHECK_MS
            self._is_checking = False
        elif self._is_checking and self._asks_server and cluster == self.cluster:
            self._check_at = now + max(CHECK_MS, now - self._changed_at)
            self._is_checking = False
        self._timed_out_at.pop(self.address, None)
        if is_success:
            self.restart_round()

    def reject(self, cluster: str | None) -> None:
        """Record a response that was not accepted. Call `fail` next.

        The address of another cluster's agent is forgotten, so that it receives no more tokens.
        """
        if cluster is not None and self.cluster is not None:
            self.members = tuple(each for each in self.members if each != self.address)

    # --------------------------------------------------------------------------------------------------------- failover

    @property
    def begins_round(self) -> bool:
        """Whether the next request begins a round. A round finishes when one address succeeds or all have failed."""
        return not self._failures

    def fail(self, now: float, failure: AgentFailure, leader: Address | None = None) -> None:
        """Select the next address after a failure. `leader` is the Raft leader's address, if the agent reported it."""
        failed = self.address
        self._failures[failed] = failure
        if failure is AgentFailure.TIMEOUT:
            self._timed_out_at[failed] = now
        self._timed_out_at = {each: at for each, at in self._timed_out_at.items() if now < at + _SILENT_MS}
        if failed == self.server:
            self.server = self.given[(self.given.index(failed) + 1) % len(self.given)]
        is_useful = leader in self.members and leader != failed and leader not in self._timed_out_at
        if leader is not None and is_useful and leader not in self._hints:
            self.address = leader
            self._hints.add(leader)
            return
        failures = self._failures.values()
        may_be_behind_mesh = self.server not in self.members and all(
            self._failures.get(each) is not AgentFailure.DECLINED for each in self.members
        )
        addresses = sorted((*self.members, *self.given), key=lambda each: self._timed_out_at.get(each, -math.inf))
        left = [each for each in addresses if each not in self._failures]
        if AgentFailure.TIMEOUT in failures and AgentFailure.DECLINED in failures:
            left = [each for each in left if each not in self._timed_out_at]
        if not left:
            self.restart_round()
        self.address = self.server if may_be_behind_mesh and failed not in self.given else (left or addresses)[0]

    def restart_round(self) -> None:
        """Begin a new round at the current address."""
        self._failures.clear()
        self._hints.clear()
