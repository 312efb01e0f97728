"""Which commands change who holds an election, and what snapshots and backups keep of it."""

from copy import replace

import pytest

from raftq_k8s.raft.types import Index
from raftq_k8s.state import commands
from raftq_k8s.state.commands import ElectionStarting, ElectionStopped
from raftq_k8s.state.machine import StateMachine

START = ElectionStarting("shop/orders", 7, 3, "uid/main", "orders-a", 10_000, b"digest", 0)


def machine(*log):
    made = StateMachine()
    for index, command in enumerate(log, 1):
        made.apply(Index(index), commands.encode(command))
    return made


def copy(state, *, for_backup=False):
    restored = StateMachine()
    restore = restored.start_restore()
    for chunk in state.freeze(for_backup=for_backup).chunks(50):
        restore.feed(chunk)
    restored.install(restore)
    return restored


def test_log_names_the_holder_until_it_has_stopped():
    assert machine(START).elections.holders == {"shop/orders": START}
    assert machine(START, ElectionStopped("shop/orders", 7)).elections.holders == {}


@pytest.mark.parametrize("late", [ElectionStopped("shop/orders", 6), ElectionStopped("shop/mail", 7), START])
def test_late_commands_change_nothing(late):
    later = replace(START, token=8)
    assert machine(START, later, late).elections.holders == {"shop/orders": later}


def test_stopped_start_does_not_come_back():
    assert machine(START, ElectionStopped("shop/orders", 7), START).elections.holders == {}


def test_snapshot_has_the_holders():
    copied = copy(machine(START)).elections
    assert (copied.holders, copied.latest_token, copied.latest_term) == ({"shop/orders": START}, 7, 3)


def test_snapshot_keeps_the_latest_token_without_any_holder():
    assert copy(machine(START, ElectionStopped("shop/orders", 7))).elections.latest_token == 7


def test_backup_omits_the_singletons():
    assert copy(machine(START), for_backup=True).elections.snapshot().latest_token == 0
    empty, used = StateMachine(), machine(START)
    used.document.applied_index = empty.document.applied_index
    assert [*used.freeze(for_backup=True).chunks(1 << 16)] == [*empty.freeze().chunks(1 << 16)]


def test_new_cluster_knows_no_holder_and_gives_no_token_again():
    state = machine(START)
    state.begin_new_cluster()
    assert (state.elections.holders, state.elections.latest_token) == ({}, 7)
