"""The document of `State.in_memory`: an agent's own `Document`, with the limits and errors of an agent's defaults."""

import asyncio
import threading
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from itertools import chain, count
from typing import Any

from msgspec import UnsetType

from raftq_k8s.client import errors
from raftq_k8s.client.models import KeyValues, Value
from raftq_k8s.client.sessions import Condition, Delete, Put, encode_transaction, prefixes_to_send
from raftq_k8s.client.values import encode_for_write
from raftq_k8s.raft.types import Index
from raftq_k8s.state import commands
from raftq_k8s.state.document import Document
from raftq_k8s.state.json_text import encode_value, validate_document
from raftq_k8s.state.key_limit import MAX_KEY_BYTES, find_new_long_key
from raftq_k8s.state.listed_prefixes import Prefixes, decide_listings
from raftq_k8s.state.listings import Listing
from raftq_k8s.util.agent_address import PROBLEM_PREFIX

_BODY_LIMIT_BYTES = 1 << 20
"""The default of the agent's setting `body_limit_bytes`."""


class MemoryStore:
    """A `Store` whose pod always leads. Like a request, each method lets other tasks run."""

    def __init__(self, initial: Mapping[str, Any]) -> None:
        self._document = Document()
        self._indexes = map(Index, count(1))
        self._lock = threading.Lock()
        self._apply(commands.ReplaceDocument(validate_document(encode_for_write(dict(initial)))))

    def connections(self) -> AbstractAsyncContextManager[object]:
        return nullcontext()

    async def term(self) -> int:
        return 1

    async def get(self, key: str) -> Value | None:
        await asyncio.sleep(0)
        with self._lock:
            found = self._document.get(key)
        return None if found is None else Value(*found)

    async def keys(self, listing: Listing) -> KeyValues:
        await asyncio.sleep(0)
        with self._lock:
            revision = self._document.revision
            keys = self._document.snapshot().keys
        assert keys is not None
        found = chain.from_iterable(listing.search(keys))
        return KeyValues(revision, {key: Value(text, changed) for key, text, changed in found})

    async def transact(
        self, operations: Sequence[Put | Delete], conditions: Sequence[Condition], term: int | UnsetType
    ) -> None:
        await asyncio.sleep(0)
        if len(encode_transaction(operations, conditions, term)) > _BODY_LIMIT_BYTES:
            detail = f"the request body exceeds the limit of {_BODY_LIMIT_BYTES} bytes"
            raise errors.RequestRejected(detail, _problem("body-too-large", 413))
        transaction = commands.Transaction(tuple(map(_condition, conditions)), tuple(map(_operation, operations)))
        self._apply(transaction, prefixes_to_send(conditions))

    def _apply(self, command: commands.DocumentCommand, prefixes: Prefixes = ()) -> None:
        encoded = commands.encode(command)
        with self._lock:
            if (key := find_new_long_key(encoded, self._document)) is not None:
                detail = f"cannot create the key that starts with {key[:32]!r}: the limit is {MAX_KEY_BYTES} bytes"
                raise errors.RequestRejected(detail, _problem("key-too-long", 422))
            [decided] = map(commands.decode, decide_listings(self._document, [], [(encoded, prefixes)]))
            assert isinstance(decided, commands.DocumentCommand)
            result = self._document.apply(next(self._indexes), decided)
        match result:
            case commands.RevisionMismatch(condition=condition):
                raise errors.PreconditionFailed("a key has changed", _problem("precondition-failed", 412, condition))
            case commands.DocumentTooLarge(limit_bytes=limit_bytes):
                detail = f"the document would exceed its size limit of {limit_bytes} bytes"
                raise errors.StorageFull(detail, _problem("document-full", 507))
            case _:
                assert isinstance(result, commands.Applied | commands.TransactionApplied)


def _condition(condition: Condition) -> commands.RevisionCondition:
    assert isinstance(condition.expected, int)
    return commands.RevisionCondition(condition.key, (condition.expected,))


def _operation(operation: Put | Delete) -> commands.Operation:
    if isinstance(operation, Delete):
        return commands.DeleteKey(operation.key)
    return commands.PutKey(operation.key, encode_value(operation.value))


def _problem(kind: str, status: int, condition: int = 0) -> errors.ProblemDetails:
    return errors.ProblemDetails(PROBLEM_PREFIX + kind, status=status, condition=condition)
