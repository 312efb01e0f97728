"""Records what the functions of `State.run` read and write, and combines several calls into one transaction."""

import copy
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import msgspec

from raftq_k8s.client.client import Client
from raftq_k8s.client.http import key_path
from raftq_k8s.client.models import Value
from raftq_k8s.client.sessions import Condition, Delete, Put
from raftq_k8s.state.commands import MAX_TRANSACTION_SIZE
from raftq_k8s.state.json_text import encode_value, validate_value

_MAX_SHARED_BYTES = 256 << 10
"""Size of the keys and values up to which calls share a transaction. A larger call gets its own."""


@dataclass
class Accesses:
    """The keys that were read from the agent, and the JSON to write. `None` stands for an absent key."""

    reads: dict[str, Value | None] = field(default_factory=dict)
    writes: dict[str, bytes | None] = field(default_factory=dict)

    def followed_by(self, later: "Accesses") -> "Accesses":
        return Accesses(self.reads | later.reads, self.writes | later.writes)

    def can_be_shared(self) -> bool:
        size = sum(map(len, [*self.reads, *self.writes, *filter(None, self.writes.values())]))
        return max(len(self.reads), len(self.writes)) <= MAX_TRANSACTION_SIZE and size <= _MAX_SHARED_BYTES

    def conditions(self) -> list[Condition]:
        return [Condition(key, found.revision if found else 0) for key, found in self.reads.items()]

    def operations(self) -> list[Put | Delete]:
        return [Delete(key) if text is None else Put(key, msgspec.Raw(text)) for key, text in self.writes.items()]


class StateData:
    """The document as one call of `State.run` sees it, including the call's own writes.

    A call can use up to 64 keys. A further key or an empty one raises `ValueError`.
    """

    def __init__(self, draft: "CallDraft") -> None:
        self._draft = draft

    async def get(self, key: str, default: Any = None) -> Any:
        """Return the value of a key, or `default` if the key does not exist.

        If you change a list or dictionary that you have read, `put` it. Otherwise the call raises `RuntimeError`.
        """
        if (text := await self._draft.read(key)) is not None:
            return self._draft.working_copy(key, lambda: msgspec.json.decode(text))
        if isinstance(default, list | dict):
            return self._draft.working_copy(key, lambda: copy.deepcopy(default))
        return default

    def put(self, key: str, value: Any) -> None:
        """Set a key to `value` as it is now. Raises `TypeError` or `ValueError` if JSON cannot represent it."""
        self._draft.write(key, validate_value(encode_value(value)))

    def delete(self, key: str) -> None:
        """Delete a key, if it exists."""
        self._draft.write(key, None)


class CallDraft:
    """The accesses of one run of a function, on top of those of the `earlier` calls in the same transaction."""

    def __init__(self, client: Client, earlier: Accesses) -> None:
        self.own = Accesses()
        self.has_ended = False
        self._client = client
        self._earlier = earlier
        self._keys: set[str] = set()
        self._originals: dict[str, Any] = {}
        self._copies: dict[str, Any] = {}

    async def read(self, key: str) -> bytes | None:
        self._use(key)
        for known in self.own, self._earlier:
            if key in known.writes:
                return known.writes[key]
            if key in known.reads:
                found = known.reads[key]
                return found.text if found else None
        # A local read is enough, because the transaction confirms it. Of concurrent reads of a key, the first counts.
        self.own.reads.setdefault(key, await self._client.get(key, consistency="local"))
        return await self.read(key)

    def working_copy(self, key: str, create: Callable[[], Any]) -> Any:
        """Return the same object for a key until the key is written, so that no change is made to a lost copy."""
        original = create()
        if key not in self._copies or self._originals[key] != original:  # two reads can have different defaults
            self._originals[key] = original
            self._copies[key] = create()
        return self._copies[key]

    def write(self, key: str, text: bytes | None) -> None:
        self._use(key)
        self.own.writes[key] = text
        self._copies.pop(key, None)

    def refuse_forgotten_put(self) -> None:
        for key, value in self._copies.items():
            if value != self._originals[key]:
                raise RuntimeError(f"the value of {key!r} was changed but not stored: call data.put, or change a copy")

    def _use(self, key: str) -> None:
        if self.has_ended:
            raise RuntimeError("this call has ended: use `data` only until your function returns")
        if not isinstance(key, str):
            raise TypeError(f"the key must be a string, not {key!r}")
        if key not in self._keys:
            key_path(key)  # raises for an invalid key
            if len(self._keys) == MAX_TRANSACTION_SIZE:
                raise ValueError(f"a call can use at most {MAX_TRANSACTION_SIZE} keys: split it into several calls")
            self._keys.add(key)
