"""Bugs that make the members' documents, or only their checksums, differ."""

from raftq_k8s.raft.types import Index
from raftq_k8s.state.commands import CommandResult, PutKey
from raftq_k8s.state.cow_map import CowMap, KeyItem
from simulator.invariants import Invariant
from simulator.log_checks import TrackedStateMachine
from simulator.mutations.registry import mutation

_apply = TrackedStateMachine.apply


@mutation(
    "one-member-diverges",
    Invariant.EQUAL_CHECKSUMS,
    "one member stores an additional key, which no client reads",
    TrackedStateMachine.apply,
)
def _store_another_key(self: TrackedStateMachine, index: Index, command: bytes) -> CommandResult:
    result = _apply(self, index, command)
    if self._name.endswith("1"):
        self.document.apply(index, PutKey("stray", b"1"))
    return result


_load = CowMap.load


@mutation(
    "checksum-not-restored",
    Invariant.EQUAL_CHECKSUMS,
    "the checksum leaves out the keys that came from a snapshot",
    CowMap.load,
    faults=("crash", "partition"),
)
def _load_without_checksum(self: CowMap, items: list[KeyItem]) -> str | None:
    checksum = self.checksum
    duplicate = _load(self, items)
    self.checksum = checksum
    self.commit()
    return duplicate
