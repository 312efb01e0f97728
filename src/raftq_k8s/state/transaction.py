"""Atomic execution of several operations.

The operations write to the document's keys directly. If one of them fails, the document rolls all of them back.
"""

from typing import Final

from raftq_k8s.state.commands import DeleteKey, Operation, PatchDocument, PutKey, ReplaceDocument
from raftq_k8s.state.cow_map import CowMap
from raftq_k8s.state.json_text import BRACES, MergePatcher, is_object, members_of, size_after_change

MAX_MERGED_BYTES: Final = 32 << 20
"""Maximum number of bytes that the JSON merge patches of one command may parse.

Each object key counts as `MEMBER_BYTES` extra bytes. The limit keeps a leader from missing heartbeats. It is not
configurable, because all members must reject the same commands.
"""


class KeyOnNonObject(Exception):
    """An operation in a transaction refers to a key while the document is not a JSON object."""


class DocumentDraft:
    """The uncommitted changes of a transaction, which get the given revision.

    `keys` holds the document's current keys, or is `None` if the document is not a JSON object. The caller must commit
    them or roll them back.
    """

    def __init__(self, keys: CowMap | None, size_bytes: int, revision: int) -> None:
        self.keys = keys
        """The resulting keys. If `replaced` is true, they are in a new map."""
        self.size_bytes = size_bytes
        self.replaced = False
        """Whether an operation has replaced the whole document, which discards all existing keys."""
        self.text = b""
        """JSON of the replacement document if it is not an object."""
        self.steps: list[tuple[str, bytes | None]] = []
        """The changes in order, as pairs of a key and its new value. A value of `None` means a deletion."""
        self.patched = False
        """Whether a merge patch was applied. If so, the document gets a new revision even if no value changed."""
        self._revision = revision
        self._merger = MergePatcher(MAX_MERGED_BYTES)

    @property
    def merged_bytes(self) -> int:
        return self._merger.merged_bytes

    def apply(self, operation: Operation) -> bool:
        """Apply an operation to the draft, and return whether the operation's key existed before.

        An operation on the whole document always returns `True`. Raises `KeyOnNonObject` or `MergeTooExpensive`, and
        `ValueError` or `RecursionError` for invalid JSON. After an exception, the draft is unusable.
        """
        match operation:
            case PutKey(key, value):
                return self._change(key, value)
            case DeleteKey(key):
                return self._change(key, None)
            case ReplaceDocument(text):
                self._replace(text)
            case PatchDocument(patch):
                self._merge(patch)
        return True

    def _change(self, key: str, value: bytes | None) -> bool:
        """Set a key, or delete it if `value` is `None`. Return whether the key existed."""
        if self.keys is None:
            raise KeyOnNonObject
        before = self.keys.swap(key, value, self._revision)
        if before is None and value is None:
            return False
        self.size_bytes = size_after_change(self.size_bytes, key, before, value)
        self.steps.append((key, value))
        return before is not None

    def _replace(self, text: bytes) -> None:
        self.replaced = True
        if not is_object(text):
            self.keys = None
            self.text = text
            self.size_bytes = len(text)
            return
        self.keys = CowMap()
        self.text = b""
        self.size_bytes = BRACES
        for key, value in members_of(text).items():
            self._change(key, value)

    def _merge(self, patch: bytes) -> None:
        self.patched = True
        if not is_object(patch):
            self._replace(patch)
            return
        if self.keys is None:
            self._replace(b"{}")
        assert self.keys is not None
        for key, value in members_of(patch).items():
            if value == b"null":
                self._change(key, None)
            elif not is_object(value):
                self._change(key, value)
            else:
                self.keys.swap(key, value, self._revision, self._merge_value)

    def _merge_value(self, key: str, before: bytes | None, patch: bytes) -> bytes | None:
        merged = self._merger.merge(before, patch)
        if merged is not None:
            self.size_bytes = size_after_change(self.size_bytes, key, before, merged)
            self.steps.append((key, merged))
        return merged
