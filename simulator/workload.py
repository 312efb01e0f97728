"""Generates the commands of simulated clients, and checks that each key's history is linearizable (invariant 7).

Each key has its own history, and a command that changes two keys appears in both histories. If such a command changed
only one key, the history of the other key would not be linearizable. Every command is unique, because each contains a
different value.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from copy import replace
from unittest.mock import patch

import msgspec

from raftq_k8s.raft.types import Instant
from raftq_k8s.state import commands
from raftq_k8s.state.commands import (
    Applied,
    DeleteKey,
    PatchDocument,
    PutKey,
    PutKeyIf,
    RevisionCondition,
    RevisionMismatch,
    Transaction,
    TransactionApplied,
    encode,
)
from raftq_k8s.state.document import Document
from simulator.determinism import SimulationRng
from simulator.invariants import Invariant, Violation
from simulator.linearizability import FOREVER, KeyOperation, OperationKind, is_explained_by_log_order, is_linearizable
from simulator.observer import ClusterObserver


@contextmanager
def marked_commands() -> Iterator[None]:
    """Allow commands with a *mark*, an extra field at the end that makes them unique, to enter the log.

    Without marks, two deletes of the same key would be identical, and so would all attempts to send a session's
    command. Every version of raftq ignores the mark when it applies a command, but a leader normally rejects marked
    commands.
    """
    may_enter_log = commands.may_enter_log

    def may_enter_without_mark(command: bytes) -> bool:
        decoded = commands.decode(command)
        if isinstance(decoded, commands.SessionCommand):
            unmarked = encode(commands.decode_nested(decoded))
            decoded = replace(decoded, command=unmarked)
        return may_enter_log(encode(decoded))

    with patch.object(commands, "may_enter_log", may_enter_without_mark):
        yield


class WorkloadCommand:
    """A command, and the operation that it is on each of its keys, in the order in which it changes them."""

    __slots__ = ("command", "detached", "operations")

    def __init__(self, command: bytes, operations: dict[str, KeyOperation]) -> None:
        self.command = command
        self.operations = operations
        self.detached = False
        """Whether the client continues without waiting for the answer."""
        self.set_logged_command(command)

    def set_logged_command(self, command: bytes) -> None:
        """Set the bytes by which the log identifies this command, where a session wraps them."""
        for operation in self.operations.values():
            operation.command = command

    @property
    def is_answered(self) -> bool:
        return all(operation.returned != FOREVER for operation in self.operations.values())

    def answered(self, answer: Applied | TransactionApplied | RevisionMismatch, now: Instant) -> None:
        operations = tuple(self.operations.values())
        for operation in operations:
            operation.returned = now
            operation.succeeded = not isinstance(answer, RevisionMismatch)
        match answer:
            case Applied(existed=existed):
                operations[0].existed = existed
            case TransactionApplied(existed=all_existed):
                for operation, existed in zip(operations, all_existed, strict=True):
                    operation.existed = existed
            case RevisionMismatch():
                pass


class WorkloadPatch(WorkloadCommand):
    """A merge patch, whose answer does not say whether the keys existed."""

    __slots__ = ()

    def answered(self, answer: Applied | TransactionApplied | RevisionMismatch, now: Instant) -> None:
        for operation in self.operations.values():
            operation.returned = now


def random_command(
    rng: SimulationRng, keys: Sequence[str], value: str, document: Document, now: Instant
) -> WorkloadCommand:
    """A command of a client that has seen `document`; comparisons expect what it holds."""
    key, text = rng.choice(keys), value.encode()
    chance = rng.uniform(0.0, 1.0)
    if chance < 0.12:
        # The value is a mark (`marked_commands`).
        command = msgspec.msgpack.encode(["delete", key, value])
        return WorkloadCommand(command, {key: KeyOperation(OperationKind.DELETE, None, now)})
    if chance < 0.4:
        return WorkloadCommand(encode(PutKey(key, text)), {key: KeyOperation(OperationKind.PUT, text, now)})
    if chance < 0.7:
        return _compare_and_set(rng, key, text, document, now)
    other = rng.choice(keys)
    if other == key:
        return WorkloadPatch(_patch({key: text}), {key: KeyOperation(OperationKind.PUT, text, now)})
    deletes = rng.chance(0.3)
    both = {
        key: KeyOperation(OperationKind.PUT, text, now),
        other: KeyOperation(OperationKind.DELETE, None, now) if deletes else KeyOperation(OperationKind.PUT, text, now),
    }
    if chance < 0.85:
        second = DeleteKey(other) if deletes else PutKey(other, text)
        return WorkloadCommand(encode(Transaction((), (PutKey(key, text), second))), both)
    return WorkloadPatch(_patch({key: text, other: b"null" if deletes else text}), both)


def _compare_and_set(rng: SimulationRng, key: str, text: bytes, document: Document, now: Instant) -> WorkloadCommand:
    expected, revision = document.get(key) or (None, 0)
    operation = KeyOperation(OperationKind.CAS, text, now)
    operation.expected = expected
    if rng.chance(0.5):
        return WorkloadCommand(encode(PutKeyIf(key, text, revision)), {key: operation})
    return WorkloadCommand(
        encode(Transaction((RevisionCondition(key, (revision,)),), (PutKey(key, text),))), {key: operation}
    )


def _patch(members: dict[str, bytes]) -> bytes:
    return encode(
        PatchDocument(b"{%s}" % b",".join([b'"%s":%s' % (key.encode(), value) for key, value in members.items()]))
    )


class OperationHistory:
    """All operations on each key, with the time and the answer of each."""

    def __init__(self, observer: ClusterObserver, keys: int) -> None:
        self.keys = [f"key{number}" for number in range(keys)]
        self._observer = observer
        self._operations: dict[str, list[KeyOperation]] = {key: [] for key in self.keys}

    def add(self, key: str, operation: KeyOperation) -> None:
        self._operations[key].append(operation)

    def add_command(self, command: WorkloadCommand) -> None:
        for key, operation in command.operations.items():
            self.add(key, operation)

    def check(self) -> None:
        for key, operations in self._operations.items():
            relevant = [operation for operation in operations if self._may_have_effect(operation)]
            verdict = is_explained_by_log_order(relevant) or is_linearizable(relevant)
            if verdict is None:  # this fails a simulation too, but does not count as catching a mutation
                raise RuntimeError(f"the log does not explain the responses for {key}, and other orders are too many")
            if not verdict:
                raise Violation(
                    Invariant.LINEARIZABILITY,
                    f"no order of the operations on {key} agrees with their timing and their responses",
                )

    def _may_have_effect(self, operation: KeyOperation) -> bool:
        """Whether the operation was answered, or is in the log. Others have had no effect."""
        index = self._observer.effective_index(operation.command)
        operation.log_position = operation.log_position if index is None else index
        return operation.returned != FOREVER or index is not None
