"""Checks whether the operations on one key are linearizable.

Operations are linearizable if they can be put in one order that agrees with their timing and with every response. The
checker uses Wing and Gong's search ("Testing and verifying concurrent objects", 1993) with Lowe's cache of visited
configurations (2017). It picks an operation that began before any remaining operation returned, checks that a register
would give the response that the client received, and continues, backtracking from dead ends. Keys are independent, so
each key has its own history. An operation without a response may take effect at any time after it began, or never.

The search takes time exponential in the number of concurrent operations. The order of the Raft log is therefore tried
first, which takes one pass and usually succeeds. The most common violation, a stale read, needs no search either.
"""

from collections.abc import Sequence
from enum import Enum

from raftq_k8s.raft.types import Instant

FOREVER: Instant = float("inf")
MAX_CONFIGURATIONS = 200_000


class OperationKind(Enum):
    PUT = "put"
    DELETE = "delete"
    GET = "get"
    CAS = "cas"


class KeyOperation:
    """One operation on one key, and its answer.

    `value` is what a put or a successful compare-and-set (`CAS`) wrote, or what a get read; `expected` is what a `CAS`
    compared with.
    """

    __slots__ = ("command", "existed", "expected", "invoked", "kind", "log_position", "returned", "succeeded", "value")

    def __init__(self, kind: OperationKind, value: bytes | None, invoked: Instant, command: bytes = b"") -> None:
        self.kind, self.value, self.invoked, self.command = kind, value, invoked, command
        self.returned: Instant = FOREVER
        self.existed: bool | None = None
        """Whether a put or delete found the key; `None` without an answer."""
        self.expected: bytes | None = None
        self.succeeded: bool | None = None
        """Whether a `CAS` succeeded; `None` without an answer."""
        self.log_position = 0
        """Position in the log, or of the state that a get has read. It decides which order is tried first, and proves
        nothing."""


class ImpossibleAnswer(Exception):
    """A register in this state would have given another answer."""


def _after(state: bytes | None, operation: KeyOperation) -> bytes | None:
    match operation.kind:
        case OperationKind.GET:
            if operation.value != state:
                raise ImpossibleAnswer
            return state
        case OperationKind.PUT | OperationKind.DELETE:
            if operation.existed is not None and operation.existed != (state is not None):
                raise ImpossibleAnswer
            return operation.value if operation.kind is OperationKind.PUT else None
        case OperationKind.CAS:
            matches = operation.expected == state
            if operation.succeeded is not None and operation.succeeded != matches:
                raise ImpossibleAnswer
            return operation.value if matches else state


def is_explained_by_log_order(operations: Sequence[KeyOperation]) -> bool:
    """Whether the order of the log positions explains every answer. At one position, writes come before reads."""
    state: bytes | None = None
    invoked_by: Instant = -FOREVER
    for operation in sorted(operations, key=_log_order):
        if operation.returned < invoked_by:
            return False
        invoked_by = max(invoked_by, operation.invoked)
        try:
            state = _after(state, operation)
        except ImpossibleAnswer:
            return False
    return True


def _log_order(operation: KeyOperation) -> tuple[int, bool, Instant]:
    return operation.log_position, operation.kind is OperationKind.GET, operation.invoked


def is_linearizable(operations: Sequence[KeyOperation]) -> bool | None:
    """Whether any order explains every answer; `None` when the search was given up for too many concurrent
    operations."""
    if _has_stale_read(operations):
        return False
    begun = sorted(operations, key=lambda operation: operation.invoked)
    answered = sum(1 << place for place, operation in enumerate(begun) if operation.returned != FOREVER)
    seen: set[tuple[int, bytes | None]] = set()
    branches: list[tuple[int, int, bytes | None]] = [(0, 0, None)]
    while branches:
        done, first, state = branches.pop()
        while first < len(begun) and done >> first & 1:
            first += 1
        if done & answered == answered:
            return True
        if (done, state) in seen:
            continue
        seen.add((done, state))
        if len(seen) > MAX_CONFIGURATIONS:
            return None
        for place in reversed(_candidates(begun, done, first)):
            try:
                after = _after(state, begun[place])
            except ImpossibleAnswer:
                continue
            branches.append((done | 1 << place, first, after))
    return False


def _has_stale_read(operations: Sequence[KeyOperation]) -> bool:
    """Return whether a get has read a value that had certainly been overwritten before the get began."""
    reads = [each for each in operations if each.kind is OperationKind.GET and each.returned != FOREVER]
    possible_writes = [each for each in operations if each.kind is not OperationKind.GET]
    certain_writes = [each for each in possible_writes if each.kind is not OperationKind.CAS or each.succeeded]
    for read in reads:
        sources = (each for each in possible_writes if each.value == read.value and each.invoked <= read.returned)
        written_by = max((each.returned for each in sources), default=-FOREVER)
        if any(written_by < each.invoked and each.returned < read.invoked for each in certain_writes):
            return True
    return False


def _candidates(begun: Sequence[KeyOperation], done: int, first: int) -> list[int]:
    """Operations that may come next: those that began before the earliest return of one that is not done; in log
    order."""
    candidates: list[int] = []
    earliest = FOREVER
    for place in range(first, len(begun)):
        operation = begun[place]
        if operation.invoked > earliest:
            break
        if not done >> place & 1:
            candidates.append(place)
            earliest = min(earliest, operation.returned)
    likely = [place for place in candidates if begun[place].invoked <= earliest]
    likely.sort(key=lambda place: (begun[place].log_position, begun[place].kind is OperationKind.GET))
    return likely
