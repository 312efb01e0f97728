"""Variants of `ElectionCoordinator` methods that break a rule. The histories must then find two programs at once."""

from copy import replace

from raftq_k8s.features.singletons.coordinator import ElectionCoordinator
from raftq_k8s.raft.types import NEVER

_change, _end, _observe = ElectionCoordinator._change, ElectionCoordinator.end, ElectionCoordinator.observe


def changed(value, **fields):
    return replace(value, **fields)


def forgets_its_renewals(coordinator, name, **changes):
    _change(coordinator, name, **{**changes, "renewed_at": NEVER})


def forgets_its_election(coordinator, raft):
    _observe(coordinator, raft)
    coordinator.leadership = changed(coordinator.leadership, elected_at=NEVER)


def knows_every_start(coordinator, raft):
    _observe(coordinator, changed(raft, latest_start=raft.first_term))


def believes_every_report(coordinator, raft, table, name, token, *, key_digest, container):
    holder = table.holders.get(name)
    return holder and _end(coordinator, raft, table, name, holder.token, key_digest=holder.key_digest, container="")
