"""Deletes the keys under the prefixes of the setting `expire_keys`, once `node/key_ages.py` says that they are due.

Every member keeps the ages, and saves them to a file, so that a rollout does not start the periods again. The leader
deletes with ordinary transactions, on the condition that each key is unchanged. Members of any version can apply those.
"""

import asyncio
import logging
import time
from collections.abc import Mapping, Sequence
from itertools import batched
from pathlib import Path

from raftq_k8s.agent.small_file import SmallFile
from raftq_k8s.node import key_ages
from raftq_k8s.node.errors import COMMIT_ERRORS, TooLarge, VolumeFull, WriteRejected
from raftq_k8s.node.key_ages import KeyAges, MemberView
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import Term
from raftq_k8s.state.commands import MAX_TRANSACTION_SIZE, DeleteKey, RevisionCondition, RevisionMismatch, Transaction
from raftq_k8s.state.document import NoKeysError
from raftq_k8s.util.control_loop import ControlLoop, all_completed

FILE = "key-ages.json"
_MAX_PAUSE_S = 10.0
"""Longest time between two writes of the file, and between two checks for due keys. A process can be short-lived."""
_SEARCH_S = 0.002
_REST_S = 0.01
"""A search for due keys works for `_SEARCH_S` at a time, and then leaves the processor to others for this long."""
_KEYS_PER_S = 2000
"""Pace of the deletions, unless the period needs more. A burst would push all else out of the change history."""
_KEYS_PER_ROUND = 8 * MAX_TRANSACTION_SIZE
"""Number of keys that are deleted at once. Their transactions share a write to the disk, so a slow disk keeps up."""
_COMMIT_TIMEOUT_S = 5.0

log = logging.getLogger(__name__)


class KeyExpiry:
    def __init__(self, node: Raftq, directory: Path, periods_s: Mapping[str, int]) -> None:
        self.deleted_keys = 0
        self._node = node
        self._periods_s = periods_s
        self._file = SmallFile(directory / FILE, KeyAges, "the ages of the keys")
        self._ages = KeyAges()
        self._loop = ControlLoop(log)

    async def load(self) -> None:
        """Read the file. Call this before the node starts, so that `run` first compares it with the stored log."""
        self._ages = await self._file.read()

    async def save(self) -> None:
        """Write the file, unless the volume is full or the node has never started, as while the volume is locked."""
        status = self._node.status()
        if status.incarnation is not None and not status.volume_full:
            await self._file.write(self._ages)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            for prefix, period_s in self._periods_s.items():
                tasks.create_task(self._keep_expiring(prefix, period_s))
            await self._keep_ages()

    def _view(self) -> MemberView:
        return MemberView(self._node.status(), self._node.raft_state, self._node.state.document.revision)

    async def _keep_ages(self) -> None:
        step_s = min(self._periods_s.values()) / key_ages.STEPS
        before = saved_at = time.monotonic()  # the event loop's clock can lag, which would age a new mark
        while True:
            now = time.monotonic()
            view = self._view()
            if is_contradicted := key_ages.is_contradicted(self._ages, view):
                log.info("the periods of expire_keys start again here, because the ages do not match the Raft log")
            self._ages = key_ages.advance(self._ages, view, now - before)
            before = now
            if is_contradicted or now - saved_at >= min(step_s, _MAX_PAUSE_S):
                saved_at = now
                await self.save()
            await asyncio.sleep(min(step_s, key_ages.MAX_TICK_S))

    async def _keep_expiring(self, prefix: str, period_s: int) -> None:
        oldest = 1  # no key with this prefix has a lower revision
        while True:
            await asyncio.sleep(min(period_s / key_ages.STEPS, _MAX_PAUSE_S))
            leadership = self._node.leadership()
            if not leadership.established or self._node.document_differs is not None:
                continue
            up_to = key_ages.expired_up_to(self._ages, self._view(), period_s)
            if up_to < oldest:
                continue
            try:
                oldest = await self._expire(prefix, up_to, leadership.term)
            except (*COMMIT_ERRORS, NoKeysError):
                continue
            except (TooLarge, VolumeFull, WriteRejected) as error:
                self._loop.report(f"cannot delete the expired keys under {prefix!r}", error, source=prefix)
                continue
            self._loop.resolved(f"the expired keys under {prefix!r} are deleted again", source=prefix)

    async def _expire(self, prefix: str, up_to: int, term: Term) -> int:
        """Delete the keys whose revisions are at most `up_to`. Return a lower bound of the remaining revisions."""
        document = self._node.state.document
        keys = document.snapshot().keys
        oldest = document.revision + 1
        keys_per_s = max(_KEYS_PER_S, 2 * document.key_count / self._periods_s[prefix])
        due: list[str] = []
        rest_at = time.monotonic() + _SEARCH_S
        for batch in () if keys is None else keys.batches(prefix):
            due += [key for key, _, revision in batch if revision <= up_to]
            oldest = min([oldest, *(revision for _, _, revision in batch if revision > up_to)])
            if time.monotonic() > rest_at:
                await asyncio.sleep(_REST_S)
                rest_at = time.monotonic() + _SEARCH_S
            while len(due) >= _KEYS_PER_ROUND:
                next_round_at = time.monotonic() + _KEYS_PER_ROUND / keys_per_s
                await self._delete_round(due[:_KEYS_PER_ROUND], up_to, term)
                del due[:_KEYS_PER_ROUND]
                await asyncio.sleep(next_round_at - time.monotonic())
                rest_at = time.monotonic() + _SEARCH_S
        await self._delete_round(due, up_to, term)
        return oldest

    async def _delete_round(self, keys: Sequence[str], up_to: int, term: Term) -> None:
        parts = batched(keys, MAX_TRANSACTION_SIZE, strict=False)
        await all_completed(self._delete(part, up_to, term) for part in parts)

    async def _delete(self, keys: Sequence[str], up_to: int, term: Term) -> None:
        """Delete those of the keys that have not been written after the revision `up_to`."""
        while True:
            current = ((key, self._node.state.document.get(key)) for key in keys)
            revisions = {key: found[1] for key, found in current if found is not None and found[1] <= up_to}
            if not revisions:
                return
            conditions = tuple(RevisionCondition(key, (revision,)) for key, revision in revisions.items())
            transaction = Transaction(conditions, tuple(map(DeleteKey, revisions)))
            if not isinstance(await self._node.submit(transaction, _COMMIT_TIMEOUT_S, only_in=term), RevisionMismatch):
                self.deleted_keys += len(revisions)
                return
