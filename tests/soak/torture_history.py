"""The history of the torture test: all requests of its clients with their answers, and the check of it.

Each line of the file is one operation, for external checkers too: `client, op, key, value, expected, read,
call_ns, return_ns, result`. `return_ns` is null for an operation whose outcome its client never learned.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Literal

import msgspec

from simulator.linearizability import FOREVER, KeyOperation, OperationKind, is_explained_by_log_order, is_linearizable

Op = Literal["put", "get", "delete", "cas"]
Result = Literal["ok", "mismatch", "fail", "unknown"]


class Event(msgspec.Struct):
    client: str
    op: Op
    key: str
    value: str | None
    expected: str | None
    read: str | None
    call_ns: int
    return_ns: int | None
    result: Result


class Operation(msgspec.Struct):
    """An event with the parts of its answer that are not in the file."""

    event: Event
    existed: bool | None = None
    revision: int | None = None
    """Log index of a write. For a read or a mismatch, a lower bound of the applied index that the answer reflects."""


class CheckResult(msgspec.Struct):
    keys: int = 0
    not_linearizable: list[str] = []
    undecided: list[str] = []
    """Keys with too many concurrent operations for the checker."""

    @property
    def linearizable(self) -> bool:
        return not self.not_linearizable and not self.undecided


class History:
    def __init__(self) -> None:
        self.operations: list[Operation] = []

    def add(self, operation: Operation) -> None:
        self.operations.append(operation)

    def write(self, file: Path) -> None:
        encode = msgspec.json.Encoder().encode
        with file.open("wb") as lines:
            for operation in sorted(self.operations, key=lambda each: each.event.call_ns):
                lines.write(encode(operation.event) + b"\n")

    def of_key(self, key: str) -> list[Operation]:
        return [operation for operation in self.operations if operation.event.key == key]

    def check(self) -> CheckResult:
        """Check that the operations on each key are linearizable."""
        by_key: defaultdict[str, list[Operation]] = defaultdict(list)
        for operation in self.operations:
            if operation.event.result != "fail":
                by_key[operation.event.key].append(operation)
        result = CheckResult(keys=len(by_key))
        for key, operations in by_key.items():
            verdict = _is_history_linearizable(operations)
            if verdict is False:
                result.not_linearizable.append(key)
            elif verdict is None:
                result.undecided.append(key)
        return result

    def counts(self) -> Mapping[str, int]:
        counts: defaultdict[str, int] = defaultdict(int)
        for operation in self.operations:
            counts[f"{operation.event.op} {operation.event.result}"] += 1
        return dict(sorted(counts.items()))


def _is_history_linearizable(operations: Iterable[Operation]) -> bool | None:
    seen_at = {operation.event.read: operation.revision for operation in operations if operation.event.read is not None}
    positions = (_log_position(operation, seen_at) for operation in operations if _writes(operation))
    writes = sorted(position for position in positions if position is not None)
    positioned, unseen = [], []
    for operation in operations:
        key_operation = _key_operation(operation)
        position = _log_position(operation, seen_at)
        if position is None:
            unseen.append(key_operation)
            continue
        # A read follows the last write that it may have seen.
        key_operation.log_position = 2 * position if _writes(operation) else 2 * _last_up_to(writes, position) + 1
        positioned.append(key_operation)
    if is_explained_by_log_order(positioned):
        return True
    after_all = max((operation.log_position for operation in positioned), default=0) + 1
    for operation in unseen:
        operation.log_position = after_all
    return is_linearizable(positioned + unseen)


def _writes(operation: Operation) -> bool:
    return operation.event.op != "get" and operation.event.result != "mismatch"


def _log_position(operation: Operation, seen_at: Mapping[str | None, int | None]) -> int | None:
    """Position in the log. That of a write without an answer is known only if a read has returned its value."""
    return operation.revision if operation.revision is not None else seen_at.get(operation.event.value)


def _last_up_to(writes: list[int], reach: int) -> int:
    position = bisect_right(writes, reach)
    return writes[position - 1] if position else 0


def _key_operation(operation: Operation) -> KeyOperation:
    event = operation.event
    written = event.read if event.op == "get" else event.value
    key_operation = KeyOperation(OperationKind(event.op), _bytes(written), event.call_ns)
    key_operation.expected = _bytes(event.expected)
    key_operation.existed = operation.existed
    if event.return_ns is not None:
        key_operation.returned = event.return_ns
        if event.op == "cas":
            key_operation.succeeded = event.result == "ok"
    else:
        key_operation.returned = FOREVER
    return key_operation


def _bytes(text: str | None) -> bytes | None:
    return None if text is None else text.encode()
