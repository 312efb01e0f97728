"""The status of the Kubernetes Leases that the agents may release, as the HTTP API and the CLI report it."""

from typing import Literal

import msgspec


class HolderEnd(msgspec.Struct, frozen=True):
    """What happened to a Kubernetes Lease after its holder exited or stopped renewing it."""

    result: Literal["released", "ran-out"]
    """`released` if an agent released the Lease, or `ran-out` if the Lease expired."""
    at: str
    """The time at which the agent released the Lease or noticed that it had expired, in RFC 3339 format."""
    why: str
    """The evidence that the holder had exited, or the reason why the agent could not release the Lease."""


class LeaseStatus(msgspec.Struct, frozen=True):
    """The status of a Kubernetes Lease, as seen by the agent that responds."""

    namespace: str
    """The Kubernetes namespace of the Lease."""
    name: str
    """The name of the Lease."""
    holder: str | None
    """The identity of the Lease's current holder. `None` if the Lease is free, has expired or has not been found."""
    since: str | None
    """The time at which the current holder acquired the Lease, in RFC 3339 format. `None` if unknown or not held."""
    released: int
    """The number of times that this agent has released the Lease."""
    ran_out: int
    """The number of times that the Lease expired instead of being released.

    An agent counts only while it is the Raft leader.
    """
    last: HolderEnd | None
    """The most recent time that a holder stopped without releasing the Lease. Only the Raft leader knows this."""
    problem: str | None
    """Why the agents cannot release the Lease and, where possible, how to fix it. `None` if no problem is known."""
    advice: str | None = None
    """A warning that the Lease will not be released after some kinds of crash, with the remedy if there is one."""

    @property
    def full_name(self) -> str:
        return f"{self.namespace}/{self.name}"


class LeaseList(msgspec.Struct, frozen=True):
    leases: tuple[LeaseStatus, ...]
    """The Kubernetes Leases that the agents monitor."""
