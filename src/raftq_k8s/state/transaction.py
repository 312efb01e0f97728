"""Atomic execution of several operations.

The operations run on a draft. If all of them succeed, the document replays the steps that the draft recorded.
"""

from typing import Final

from raftq_k8s.state.commands import DeleteKey, Operation, PatchDocument, PutKey, ReplaceDocument
from raftq_k8s.state.cow_map import CowMap
from raftq_k8s.state.json_text import BRACES, MergePatcher, is_object, member_size, members_of

MAX_MERGED_BYTES: Final = 32 << 20
"""Maximum number of bytes that the JSON merge patches of one command may parse.

Each object key counts as `MEMBER_BYTES` extra bytes. The limit keeps a leader from missing heartbeats. It is not
configurable, because all members must reject the same commands.
"""


class KeyOnNonObject(Exception):
    """An operation in a transaction refers to a key while the document is not a JSON object."""


class DocumentDraft:
    """Collects the changes of a transaction without modifying the document.

    `keys` holds the document's current keys, or is `None` if the document is not a JSON object.
    """

    def __init__(self, keys: CowMap | None, size_bytes: int) -> None:
        self.size_bytes = size_bytes
        self.replaced = False
        """Whether an operation has replaced the whole document, which discards all existing keys."""
        self.text: bytes | None = None
        """JSON of the replacement document if it is not an object, otherwise `None`."""
        self.steps: list[tuple[str, bytes | None]] = []
        """The changes to make, in order, as pairs of a key and its new value. A value of `None` deletes the key.

        If `replaced` is true, the changes apply to an empty object.
        """
        self.patched = False
        """Whether a merge patch was applied. If so, the document gets a new revision even if no value changed."""
        self._keys = keys
        self._merger = MergePatcher(MAX_MERGED_BYTES)
        self._count = len(keys) if keys is not None else 0
        self._changed: dict[str, bytes | None] = {}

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
                return self._put(key, value)
            case DeleteKey(key):
                return self._delete(key)
            case ReplaceDocument(text):
                self._replace(text)
            case PatchDocument(patch):
                self._merge(patch)
        return True

    def _get(self, key: str) -> bytes | None:
        if key in self._changed:
            return self._changed[key]
        if self._keys is None:
            raise KeyOnNonObject
        value = self._keys.get(key)
        return None if value is None else value[0]

    def _put(self, key: str, value: bytes) -> bool:
        before = self._get(key)
        if before is None:
            self.size_bytes += member_size(key, value) + (self._count > 0)
            self._count += 1
        else:
            self.size_bytes += len(value) - len(before)
        self._record_step(key, value)
        return before is not None

    def _delete(self, key: str) -> bool:
        before = self._get(key)
        if before is None:
            return False
        self._count -= 1
        self.size_bytes -= member_size(key, before) + (self._count > 0)
        self._record_step(key, None)
        return True

    def _record_step(self, key: str, value: bytes | None) -> None:
        self._changed[key] = value
        self.steps.append((key, value))

    def _replace(self, text: bytes) -> None:
        members = members_of(text) if is_object(text) else None
        self.replaced = True
        self._changed = {}
        self.steps = []
        self._count = 0
        if members is None:
            self._keys = None
            self.text = text
            self.size_bytes = len(text)
            return
        self._keys = CowMap()
        self.text = None
        self.size_bytes = BRACES
        for key, value in members.items():
            self._put(key, value)

    def _merge(self, patch: bytes) -> None:
        self.patched = True
        if not is_object(patch):
            self._replace(patch)
            return
        members = members_of(patch)
        if self._keys is None:
            self._replace(b"{}")
        for key, value in members.items():
            if value == b"null":
                self._delete(key)
            elif (merged := self._merger.merge(self._get(key), value)) is not None:
                self._put(key, merged)
