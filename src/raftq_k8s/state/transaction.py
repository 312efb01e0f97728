"""Atomic execution of several operations.

The operations write to the document's keys directly. If one of them fails, the document rolls all of them back.

A patch or a replacement with many keys takes too long for one turn of the event loop. It can be prepared in steps, on a
copy of the keys that readers do not see. The result is the same.
"""

from collections.abc import Iterator
from typing import Final

from raftq_k8s.state import commands
from raftq_k8s.state.commands import DeleteKey, Operation, PatchDocument, PutKey, ReplaceDocument
from raftq_k8s.state.cow_map import CowMap
from raftq_k8s.state.json_text import (
    BRACES,
    MergePatcher,
    MergeTooExpensive,
    encode_key,
    is_object,
    raw_members_of,
    size_after_change,
)

MAX_MERGED_BYTES: Final = 32 << 20
"""Maximum number of bytes that the JSON merge patches of one command may parse.

Each object key counts as `MEMBER_BYTES` extra bytes. The limit keeps a leader from missing heartbeats. It is not
configurable, because all members must reject the same commands.
"""

KEYS_PER_STEP: Final = 1000
"""Number of keys that `DocumentDraft.advance` changes, which takes a few milliseconds."""


def encoded_members(keys: CowMap) -> Iterator[bytes]:
    """Yield the members of the JSON object in short, non-empty parts, which must be joined with commas."""
    for batch in filter(None, keys.freeze().batches()):
        yield b",".join([encode_key(key) + b":" + value for key, value, _ in batch])


class _KeyOnNonObject(Exception):
    """An operation in a transaction refers to a key while the document is not a JSON object."""


class DocumentDraft:
    """The uncommitted changes of a transaction, which get the given revision.

    `keys` holds the document's current keys, or is `None` if the document is not a JSON object. The caller must commit
    them or roll them back.
    """

    def __init__(self, keys: CowMap | None, size_bytes: int, revision: int, operations: tuple[Operation, ...]) -> None:
        self.keys = keys
        """The resulting keys. If `replaced` is true, they are in a new map."""
        self.size_bytes = size_bytes
        self.replaced = False
        """Whether an operation has replaced the whole document, which discards all existing keys."""
        self.text = b""
        """JSON of the resulting document, if `replaced` is true."""
        self.steps: list[tuple[str, bytes | None]] = []
        """The changes in order, as pairs of a key and its new value. A value of `None` means a deletion."""
        self.patched = False
        """Whether a merge patch was applied. If so, the document gets a new revision even if no value changed."""
        self.existed: list[bool] = []
        """For each operation, whether its key existed before. Always true for an operation on the whole document."""
        self.rejection: commands.DocumentRejection | None = None
        self.invalid_json: str | None = None
        """The parser's message, if an operation contains invalid JSON."""
        self.revision = revision
        self._merger = MergePatcher(MAX_MERGED_BYTES)
        self._work = self._apply(operations)

    @property
    def merged_bytes(self) -> int:
        return self._merger.merged_bytes

    def advance(self) -> bool:
        """Do the next part of the work, and return whether more may remain.

        If `rejection` or `invalid_json` is set in the end, the draft must not be committed.
        """
        return next(self._work, False)

    def _apply(self, operations: tuple[Operation, ...]) -> Iterator[bool]:
        try:
            for operation in operations:
                existed = True
                match operation:
                    case PutKey(key, value):
                        existed = self._change(key, value)
                    case DeleteKey(key):
                        existed = self._change(key, None)
                    case ReplaceDocument(text):
                        yield from self._replace(text)
                    case PatchDocument(patch):
                        yield from self._merge(patch)
                self.existed.append(existed)
            if self.replaced and self.keys is not None:
                parts = []
                for part in encoded_members(self.keys):
                    parts.append(part)
                    yield True
                self.text = b"{%b}" % b",".join(parts)
        except _KeyOnNonObject:
            self.rejection = commands.DocumentNotObject(self.revision)
        except MergeTooExpensive:
            self.rejection = commands.PatchTooExpensive(self.revision, MAX_MERGED_BYTES)
        except (ValueError, RecursionError) as error:
            self.invalid_json = str(error)

    def _change(self, key: str, value: bytes | None) -> bool:
        """Set a key, or delete it if `value` is `None`. Return whether the key existed."""
        if self.keys is None:
            raise _KeyOnNonObject
        before = self.keys.swap(key, value, self.revision)
        if before is None and value is None:
            return False
        self.size_bytes = size_after_change(self.size_bytes, key, before, value)
        self.steps.append((key, value))
        return before is not None

    def _replace(self, text: bytes) -> Iterator[bool]:
        self.replaced = True
        if not is_object(text):
            self.keys = None
            self.text = text
            self.size_bytes = len(text)
            return
        self.keys = CowMap()
        self.size_bytes = BRACES
        for number, (key, value) in enumerate(raw_members_of(text).items(), 1):
            self._change(key, bytes(value))
            if number % KEYS_PER_STEP == 0:
                yield True

    def _merge(self, patch: bytes) -> Iterator[bool]:
        self.patched = True
        if not is_object(patch):
            yield from self._replace(patch)
            return
        if self.keys is None:
            yield from self._replace(b"{}")
        assert self.keys is not None
        for number, (key, raw) in enumerate(raw_members_of(patch).items(), 1):
            value = bytes(raw)
            if value == b"null":
                self._change(key, None)
            elif not is_object(value):
                self._change(key, value)
            else:
                self.keys.swap(key, value, self.revision, self._merge_value)
            if number % KEYS_PER_STEP == 0:
                yield True

    def _merge_value(self, key: str, before: bytes | None, patch: bytes) -> bytes | None:
        merged = self._merger.merge(before, patch)
        if merged is not None:
            merged = bytes(memoryview(merged))  # msgspec leaves up to 50% of spare capacity, which would be stored too
            self.size_bytes = size_after_change(self.size_bytes, key, before, merged)
            self.steps.append((key, merged))
        return merged
