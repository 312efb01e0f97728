"""Tracks what the peers report in their handshakes, such as their HTTP addresses and whether their disks are full.

The number of remembered non-members is limited, so that peers with made-up names cannot fill the memory or the log.
"""

from raftq_k8s.raft.membership import Hello, Identity
from raftq_k8s.raft.output import PeerAccepted, PeerRejected
from raftq_k8s.raft.types import BootId, MemberId

MAX_UNKNOWN_PEERS = 256


class KnownPeers:
    def __init__(self, member: MemberId, http_address: str) -> None:
        self.hellos: dict[MemberId, Hello] = {}
        """The latest handshake message (`Hello`) from each connected peer."""
        self._pending: dict[MemberId, Hello] = {}
        """The `Hello` of each peer that has started a handshake and has not been accepted or rejected yet."""
        self._http_addresses = {member: http_address}
        self._boots: dict[MemberId, BootId] = {}
        """For each member, the random process ID (boot ID) from its last accepted handshake.

        A new ID shows that the member has restarted.
        """
        self._rejections: dict[MemberId, str] = {}
        """Why each peer's connection was last rejected, kept to avoid repeating log messages.

        The value is an empty string if the peer has been accepted since.
        """

    @property
    def can_add(self) -> bool:
        """Whether another non-member peer can be tracked. Members count towards the limit too."""
        return len(self.hellos) < MAX_UNKNOWN_PEERS

    def add_hello(self, hello: Hello) -> None:
        """Store a peer's `Hello`, unless one from a newer process that uses the same volume is already stored."""
        process = hello.identity
        known = self.hellos.get(process.member)
        if (
            known is None
            or known.identity.incarnation != process.incarnation
            or known.identity.generation <= process.generation
        ):
            self.hellos[process.member] = hello

    def handshake_started(self, hello: Hello) -> None:
        self._pending[hello.identity.member] = hello

    def is_handshaking(self, peer: MemberId) -> bool:
        return peer in self._pending

    def handshake_finished(self, result: PeerAccepted | PeerRejected) -> str | None:
        """Record that a peer's connection was accepted or rejected. Return a message to log, or `None`.

        A message is returned for a new kind of rejection, and for accepting a previously rejected peer. No more
        messages are returned once `MAX_UNKNOWN_PEERS` different peers have been rejected.
        """
        member = result.identity.member
        pending = self._pending.get(member)
        if pending is not None and pending.identity == result.identity:
            del self._pending[member]
        kind = result.rejection.kind if isinstance(result, PeerRejected) else ""
        if self._rejections.get(member, "") == kind or len(self._rejections) >= MAX_UNKNOWN_PEERS:
            return None
        self._rejections[member] = kind
        if isinstance(result, PeerRejected):
            return f"rejected a connection from {member}: {result.rejection.reason}"
        return f"accepted a connection from {member} after rejecting its earlier attempts"

    def accepted(self, identity: Identity) -> bool:
        """Record an accepted connection, and return whether the member has restarted since its previous one."""
        replaced = self._boots.setdefault(identity.member, identity.boot) != identity.boot
        self._boots[identity.member] = identity.boot
        hello = self.hellos.get(identity.member)
        if hello is not None and hello.identity == identity:
            self._http_addresses[identity.member] = hello.http_address
        return replaced

    def peer_lost(self, peer: MemberId) -> Hello | None:
        """Forget a disconnected peer's `Hello`. If it has begun a new handshake, return the `Hello` of that one."""
        self.hellos.pop(peer, None)
        return self._pending.get(peer)

    def forget(self, peer: MemberId) -> None:
        """Delete the stored process ID (boot ID) and HTTP address of a disconnected peer that is not a member."""
        self._boots.pop(peer, None)
        self._http_addresses.pop(peer, None)

    def has_hello_of(self, process: Identity) -> bool:
        hello = self.hellos.get(process.member)
        return hello is not None and hello.identity.is_same_process(process)

    def is_disk_full(self, member: MemberId) -> bool:
        """Return whether the peer is connected and has reported that its disk is full."""
        return member in self.hellos and self.hellos[member].disk_full

    def http_address(self, member: MemberId | None) -> str | None:
        """Return the member's HTTP address as `host:port`, or `None` if it is unknown."""
        return (self._http_addresses.get(member) if member is not None else None) or None
