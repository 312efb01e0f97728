"""Messages that travel over the members' connection but are not meant for the Raft node.

The transport does not interpret their payload. It sends them only to peers that support `RELAY_VERSION`, because older
peers would close the connection.
"""

from typing import Protocol

import msgspec

from raftq_k8s.raft.types import MemberId


class RelayMessage(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="relay"):
    source: MemberId
    destination: MemberId
    payload: bytes


class RelayReceiver(Protocol):
    """The callbacks through which the transport delivers relayed messages. Neither of them blocks."""

    def receive(self, sender: MemberId, payload: bytes) -> None:
        """Handle a message from another member. Raise `ValueError` if the payload is invalid."""

    def peer_lost(self, peer: MemberId) -> None:
        """Handle the loss of the last connection to a member. Messages to and from it may have been lost."""
