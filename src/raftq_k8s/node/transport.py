"""The interface between a node and its transport, and the messages for forwarded commands, which bypass the core.

A follower forwards its clients' commands to the leader over a single hop. If the connection is lost before the response
arrives, the command is not sent again, and the client is told that the outcome is unknown.
"""

import asyncio
from collections.abc import Sequence
from typing import Protocol, TypeAlias

import msgspec

from raftq_k8s.raft.membership import Hello, Identity, Rejection
from raftq_k8s.raft.messages import Message
from raftq_k8s.raft.types import MemberId
from raftq_k8s.state.commands import CommandResult


class ProposalRejected(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="rejected"):
    """The command had no effect and never will.

    `kind` is `not-leader`, `overloaded`, `too-large`, `malformed`, `full`, or `no-leader`. `no-leader` is never sent to
    a peer: it means that no leader was found within the caller's timeout.
    """

    kind: str


class ProposalUnknown(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="unknown"):
    """The command may or may not take effect."""


ProposalOutcome: TypeAlias = CommandResult | ProposalRejected | ProposalUnknown


class ForwardRequest(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="forward?"):
    """Asks the leader to propose a command."""

    source: MemberId
    destination: MemberId
    request_id: int
    """Identifier that the source chooses and the response repeats."""
    command: bytes


class ForwardResponse(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="forward!"):
    source: MemberId
    destination: MemberId
    request_id: int
    outcome: ProposalOutcome


PeerMessage: TypeAlias = Message | ForwardRequest | ForwardResponse
"""Any message that two nodes exchange after the handshake."""


class Receiver(Protocol):
    """The node, as the transport sees it. Call it on the event loop's thread; every method returns immediately."""

    def hello(self) -> Hello:
        """Return the node's current hello."""

    def handshake(self, hello: Hello) -> "asyncio.Future[Rejection | None]":
        """Handle a peer's hello, and return a future of the rejection, or of `None` if the peer is accepted.

        A peer is accepted only once everything that the node must remember about it is on stable storage.
        """

    def receive(self, sender: Identity, messages: Sequence[PeerMessage]) -> None:
        """Handle messages, in the order in which they were sent. `sender` is the identity from the handshake."""

    def peer_lost(self, peer: MemberId) -> None:
        """Handle a broken connection to a peer. This suggests that the peer has failed, but does not prove it."""

    def peer_crashed(self, process: Identity) -> None:
        """Handle the kernel's report that a process, whose connection broke earlier, is no longer running."""

    def rejected_by(self, peer: Identity, rejection: Rejection) -> None:
        """Handle a peer's rejection of this node's hello."""

    def failed(self, error: BaseException) -> None:
        """Stop the node because the transport cannot continue. Do not call this for errors that a peer caused."""


class Transport(Protocol):
    """Carries the messages between one node and the others."""

    async def start(self, receiver: Receiver) -> None:
        """Listen, and connect to the known peers."""

    def send(self, destination: MemberId, messages: Sequence[PeerMessage]) -> None:
        """Queue one turn's messages for one peer. Never blocks; drops messages when the queue is full."""

    def connected(self, peer: MemberId) -> bool:
        """Return whether a connection to the peer is open and its handshake has completed."""

    def disconnect(self, process: Identity, rejection: Rejection) -> None:
        """Close the connections of a process that was accepted earlier, and tell it why."""

    def hello_changed(self) -> None:
        """Send this node's new hello to all connected peers."""

    async def close(self) -> None:
        """Close all connections and stop listening."""
