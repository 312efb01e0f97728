"""Decides which connection to keep when two members have several connections to each other.

Both sides dial, so a pair of members often has two connections, and both sides must keep the same one. Four rules
decide, in order of precedence:

- If two volumes (incarnations) use the same member name, the one whose handshake was accepted last wins.
- A newer process of the peer replaces an older one. The newer process's handshake was accepted, so the older process is
  already fenced.
- If the same side dialed both connections, the later one wins, because a side dials again only after it has lost the
  earlier connection.
- Otherwise both sides keep the connection dialed by the member whose name sorts first. The other connection is closed
  by the side that dialed it, and only once the peer is known to have accepted the connection that is kept. As a result,
  neither side closes a connection that the other needs, the two sides never close different connections, and the pair
  is never left without a connection.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from raftq_k8s.raft.membership import Identity
from raftq_k8s.raft.types import MemberId
from raftq_k8s.transport.connection import PeerWebSocket
from raftq_k8s.transport.crash_detection import AnsweredDial
from raftq_k8s.transport.dialer import HostPort


@dataclass(eq=False, repr=False)
class PeerConnection:
    """A connection to a peer whose hello message this member has accepted."""

    websocket: PeerWebSocket
    identity: Identity
    dialed_by: MemberId
    confirmed: bool = False
    """Whether the peer has confirmed that it also accepts this connection."""


class PeerState:
    """This member's state for one peer: the open connections, the known addresses and the reconnection back-off."""

    def __init__(self) -> None:
        self.address: HostPort | None = None
        """The address that discovery reported for the peer. `None` if there is none yet or the peer's pod is gone."""
        self.pod_ip: str | None = None
        """The IP address of the peer's pod, if discovery reported one with `address`."""
        self.answered: AnsweredDial | None = None
        """The address at which this node last connected to the peer, and the peer process that answered there.

        It is `None` if there was no such connection, or if another member has since answered at that address.
        """
        self.connections: list[PeerConnection] = []
        self.preferred: PeerConnection | None = None
        self.connected_since = 0.0
        self.dial_needed = asyncio.Event()
        """An event that is set while this node should open a connection to the peer.

        It is set while the peer is disconnected. It is also set for one attempt if only the peer has opened a
        connection, because crash detection needs an address at which this node has reached the peer's process.
        """
        self.dial_needed.set()
        self.address_changed = asyncio.Event()
        """An event that ends the wait for the next dial.

        It is set when discovery reports the peer, and when a process connects that this node has not reached yet.
        """
        self.dials = 0
        """Number of recent attempts to connect to the peer. The back-off delay grows with this number.

        It is reset when discovery reports the peer, and when a connection that had been stable closes.
        """
        self.last_rejection: str | None = None
        self.dialer: asyncio.Task[None] | None = None
        self.crash_check: asyncio.Task[None] | None = None

    def update_dial_needed(self) -> None:
        if self.preferred is None or self.address_of(self.preferred.identity) is None:
            self.dial_needed.set()
        else:
            self.dial_needed.clear()

    def has_name(self, host: str) -> bool:
        """Return whether discovery reported the peer as `host`. A pod's name may lack the cluster's DNS domain."""
        if self.address is None:
            return False
        name = host.lower().rstrip(".")
        discovered = self.address.host.lower().rstrip(".")
        return discovered == name or (name.endswith(".svc") and discovered.startswith(f"{name}."))

    def address_of(self, process: Identity) -> HostPort | None:
        """Return the address of the last successful dial if `process` answered it, and otherwise `None`."""
        answered = self.answered
        return answered.address if answered is not None and answered.process.is_same_process(process) else None

    @property
    def answered_host(self) -> str | None:
        """The IP address at which this node last reached the peer. It remains available while the peer is disconnected.

        It is `None` if the peer was never reached or its pod is gone. It is also `None` if the peer has moved, that is,
        if a newer process of the peer is connected but did not answer at that address.
        """
        if self.answered is None or self.address is None:
            return None
        has_moved = (
            self.preferred is not None
            and not self.dial_needed.is_set()
            and self.address_of(self.preferred.identity) is None
        )
        return None if has_moved else self.answered.address.host

    def known_addresses(self) -> list[HostPort]:
        """Return the peer's addresses that are known without a DNS lookup (see `dialer.py`)."""
        known = [self.answered.address] if self.answered else []
        if self.address is not None:
            source = self.preferred.websocket.remote_host if self.preferred else None
            known += [HostPort(host, self.address.port) for host in (self.pod_ip, source) if host]
        return known

    def choose_connection(self, this_side: MemberId) -> list[PeerConnection]:
        """Choose the connection for sending to this peer, and store it in `preferred`.

        Remove and return the duplicate connections that this member must close.
        """
        self.preferred = preferred_connection(self.connections, this_side)
        duplicates = connections_to_close(self.connections, this_side)
        for connection in duplicates:
            self.connections.remove(connection)
        return duplicates


def preferred_connection(connections: Sequence[PeerConnection], this_side: MemberId) -> PeerConnection | None:
    """Choose which of the connections to one peer is used for sending. Return `None` if there are no connections.

    `connections` must be in the order in which they were accepted.
    """
    present = [each for each in connections if each.identity.incarnation == connections[-1].identity.incarnation]
    return max(reversed(present), key=lambda connection: _rank(connection, this_side), default=None)


def connections_to_close(connections: Sequence[PeerConnection], this_side: MemberId) -> list[PeerConnection]:
    kept = preferred_connection(connections, this_side)
    if kept is None:
        return []
    return [each for each in connections if each is not kept and _closed_by_this_side(each, kept, this_side)]


def _rank(connection: PeerConnection, this_side: MemberId) -> tuple[int, bool]:
    return connection.identity.generation, connection.dialed_by == min(this_side, connection.identity.member)


def _closed_by_this_side(connection: PeerConnection, kept: PeerConnection, this_side: MemberId) -> bool:
    if connection.identity.boot != kept.identity.boot or connection.dialed_by == kept.dialed_by:
        return True
    return connection.dialed_by == this_side and kept.confirmed
