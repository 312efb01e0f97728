"""Methods of a `ElectionCoordinator` that lacks a part of a rule. The histories must then find two programs at once."""

import msgspec

from raftq_k8s.programs.coordinator import ElectionCoordinator
from raftq_k8s.raft.types import NEVER

_change, _end, _look = ElectionCoordinator._change, ElectionCoordinator.end, ElectionCoordinator.look


def changed(value, **fields):
    return msgspec.structs.replace(value, **fields)


def forgets_its_renewals(desk, name, **changes):
    _change(desk, name, **{**changes, "granted_at": NEVER})


def forgets_its_election(desk, raft):
    _look(desk, raft)
    desk.leadership = changed(desk.leadership, elected_at=NEVER)


def knows_every_start(desk, raft):
    _look(desk, changed(raft, latest_start=raft.first_term))


def believes_every_report(desk, raft, table, name, token, *, key_digest, container):
    holder = table.holders.get(name)
    return holder and _end(desk, raft, table, name, holder.token, key_digest=holder.key_digest, container="")
