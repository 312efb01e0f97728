"""All volumes of a cluster are copied at different moments, and its members start on the copies.

Each seed gives another history. `make soak` runs new seeds.
"""

import json
import secrets
from random import Random

import pytest

from raftq_k8s.cli.rebuild import comparison
from raftq_k8s.cli.rebuild.survey import replay
from raftq_k8s.raft import checksums, restored_copies
from raftq_k8s.raft.messages import AppendEntries
from tests.support.raft.restored_members import SNAPSHOT_ENTRIES, RestorableMembers, in_memory

pytestmark = pytest.mark.slow

SEEDS = 12
NEW_SEEDS = 1000

# ------------------------------------------------------------------------------------------- events between the copies


def write(members, rng):
    members.write(rng.randint(1, 3))


def write_until_snapshot(members, rng):
    for _ in range(rng.randint(2, 4)):
        members.write(SNAPSHOT_ENTRIES)


def transfer(members, rng):
    leader = members.leader
    members.running[leader].driver.resign(members.now)
    members.until(lambda: members.leader not in (None, leader))


def cut_off_leader(members, rng):
    """The former leader is left with entries that are never committed, until it is copied or the next event."""
    leader = members.leader
    members.cut.add(leader)
    members.write(rng.randint(0, 3))
    members.until(lambda: members.leader not in (None, leader))


def restart(members, rng):
    name = rng.choice(sorted(members.running))
    members.stop(name)
    members.start(name)


def scale(members, rng):
    size = len(members.running)
    if size == 3 or (size == 4 and rng.random() < 0.5):
        members.start(f"m{len(members.volumes)}")
    else:
        last = max(members.running)
        members.running[last].driver.remove_member(last, members.now)
        members.until(lambda: members.status(last).fenced == "removed")
        members.stop(last)


# --------------------------------------------------------------------------------------------------------------- phases


def is_whole(members):
    """Return whether every running member is a voter that has applied the leader's whole log."""
    if members.leader is None:
        return False
    leader = members.status(members.leader)
    statuses = map(members.status, members.running)
    return set(leader.voters) == set(members.running) and all(
        each.leader == leader.member and each.caught_up and each.applied_index >= leader.last_index for each in statuses
    )


def serving(size, rng):
    names = [f"m{number}" for number in range(size)]
    members = RestorableMembers(names, rng, entries_kept=rng.choice([0, 4, 1024]))
    members.start(*names)
    members.until(lambda: is_whole(members))
    members.write(rng.randint(1, 2 * SNAPSHOT_ENTRIES))
    return members


def copy_and_restore(members, rng, events):
    """Copy each volume once, with the events at random places between the copies. Then stop all, and restore."""
    copies = {}
    gaps = len(members.volumes) - 1
    places = sorted(rng.randrange(gaps) for _ in events)
    while waiting := sorted(members.volumes.keys() - copies.keys()):
        members.submit(rng.randint(0, 2))
        for _ in range(rng.randint(0, 8)):  # the copy catches these writes at any stage
            members.step()
        name = rng.choice(waiting)
        copies[name] = members.copy(name)
        for event, place in zip(events, places, strict=True):
            if place == len(copies) - 1:
                members.cut.clear()
                members.until(lambda: is_whole(members))
                event(members, rng)
    members.restore(copies)


def start_in_any_order(members, names, rng, *, with_clients):
    """Start the members in a random order, or in the given one, which for copies is the dangerous one."""
    for name in rng.choice([names, rng.sample(names, len(names))]):
        members.start(name)
        members.advance(rng.choice([0, 300, 3000, 3000, 3000]))
        if with_clients:
            rng.choice([write, write_until_snapshot])(members, rng)


def salvage(members):
    """Do what `raftq salvage` does. Return the verdicts, and the state of each copy by the copy's name."""
    members.stop()
    volumes = [each for each in (*members.volumes.values(), *members.archives) if each.bootstrap_record is not None]
    read = [replay(f"{each.member} #{number}", in_memory(each)) for number, each in enumerate(volumes)]
    return comparison.compare_copies(copy for copy, _ in read), {copy.name: state for copy, state in read}


def saved(verdicts):
    return [each.copy.name for each in verdicts if each.contained_in is None]


def keys_of(state):
    return set(json.loads(state.document.whole()[0]))


def follow_the_manual(members, names, rng):
    """Do the steps of docs/restore-volumes.md: `raftq salvage`, and `raftq rebuild` with the first file."""
    verdicts, states = salvage(members)
    members.rebuild(names[0], states[saved(verdicts)[0]])
    start_in_any_order(members, names, rng, with_clients=False)


def check_agreement(members, rng, earlier_writes):
    members.until(lambda: is_whole(members))
    for _ in range(2):
        acknowledged = len(members.acknowledged)
        members.write(3)
        assert len(members.acknowledged) == acknowledged + 3
        members.advance(200)
        documents = {name: members.keys(name) for name in members.running}
        assert all(keys == documents[members.leader] for keys in documents.values()), "the members differ"
        assert documents[members.leader] >= earlier_writes | members.acknowledged, "a write is lost"
        transfer(members, rng)


def restored_after_any_events(rng):
    """Return stopped members on copies, their first names, and the writes from before the earliest copy."""
    members = serving(rng.choice([3, 5]), rng)
    names = list(members.running)
    earlier_writes = set(members.acknowledged)
    kinds = [write, write_until_snapshot, transfer, cut_off_leader, restart, scale]
    copy_and_restore(members, rng, rng.choices(kinds, k=rng.randint(1, 6)))
    return members, names, earlier_writes


def restore_with_the_procedure(seed):
    rng = Random(seed)
    members, names, earlier_writes = restored_after_any_events(rng)
    if rng.random() < 0.5:  # the restore has started the pods
        start_in_any_order(members, names, rng, with_clients=False)
    members.acknowledged.clear()
    follow_the_manual(members, names, rng)
    check_agreement(members, rng, earlier_writes)


def salvage_after_clients_have_written(seed):
    rng = Random(seed)
    members, names, earlier_writes = restored_after_any_events(rng)
    start_in_any_order(members, names, rng, with_clients=True)
    verdicts, states = salvage(members)
    keys = {name: keys_of(state) for name, state in states.items()}
    assert keys[saved(verdicts)[0]] >= earlier_writes, "the first file lacks a write from before the earliest copy"
    # A later write may be on no volume: no copy has caught it, or the members have overwritten it since the restore.
    acknowledged = members.acknowledged & set().union(*keys.values())
    assert acknowledged <= set().union(*map(keys.get, saved(verdicts))), "an acknowledged write is dropped silently"


def restore_without_the_procedure(seed):
    rng = Random(seed)
    while True:
        members = serving(rng.choice([3, 5]), rng)
        earlier_writes = set(members.acknowledged)
        term = members.status(members.leader).term
        events = rng.choices([write, write, write_until_snapshot], k=rng.randint(1, 3))
        events.insert(rng.randrange(len(events)), rng.choice([write, transfer, cut_off_leader]))
        copy_and_restore(members, rng, events)
        if max(volume.hard_state.term for volume in members.volumes.values()) <= term + 1:  # no split vote
            break
    members.acknowledged.clear()
    start_in_any_order(members, list(members.volumes), rng, with_clients=True)
    check_agreement(members, rng, earlier_writes)


RESTORES = [restore_with_the_procedure, restore_without_the_procedure]


@pytest.mark.parametrize("restore", RESTORES)
@pytest.mark.parametrize("seed", range(SEEDS))
def test_members_agree_and_keep_the_writes_from_before_and_after_a_restore(restore, seed):
    restore(seed)


@pytest.mark.parametrize("seed", [*range(SEEDS), 5337])  # in 5337, the members overwrite acknowledged writes
def test_salvage_drops_no_acknowledged_write_silently_after_clients_have_written_on_the_copies(seed):
    salvage_after_clients_have_written(seed)


def test_highest_last_term_and_index_would_drop_acknowledged_writes(monkeypatch):
    def keep_the_newest_log(copies):
        best, *others = sorted(copies, key=lambda each: (each.last_term, each.last_index), reverse=True)
        return [comparison.Verdict(best, None), *(comparison.Verdict(each, best) for each in others)]

    def search():
        for seed in range(SEEDS):
            salvage_after_clients_have_written(seed)

    monkeypatch.setattr(comparison, "compare_copies", keep_the_newest_log)
    with pytest.raises(AssertionError, match="dropped silently"):
        search()


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("restore", [*RESTORES, salvage_after_clients_have_written])
def test_new_seeds(restore):
    first = secrets.randbits(32)
    for seed in range(first, first + NEW_SEEDS):
        try:
            restore(seed)
        except AssertionError as error:
            raise AssertionError(f"seed {seed}") from error


@pytest.mark.parametrize("check", ["_reuses_term", "_first_contradiction"])
def test_members_differ_without_checksums_and_either_check(check, monkeypatch):
    def search():
        for seed in range(200):
            restore_without_the_procedure(seed)

    monkeypatch.setattr(checksums, "admits", lambda *_: True)
    monkeypatch.setattr(restored_copies, check, lambda *_: None)
    with pytest.raises(AssertionError):
        search()


# ------------------------------------------------------------------------------------------------------- single cases


def set_eligible(members, names):
    for name, node in members.running.items():
        node.driver.set_eligible(name in names, members.now)


def elect(members, name):
    set_eligible(members, name)
    members.until(lambda: members.leader == name)
    set_eligible(members, "abc")


def restored_before_an_election(terms, seed=0):
    """Return members whose `a` leads `b` on older copies. The copy of `c` has writes from `terms` terms later."""
    members = RestorableMembers("abc", Random(seed), entries_kept=1024)
    members.start(*"abc")
    elect(members, "a")
    members.write()
    copies = {name: members.copy(name) for name in "ab"}
    term = members.status("a").term
    members.stop("a")
    for node in members.running.values():
        node.driver.observe_term(term + terms - 1, members.now)
    elect(members, "b")
    members.write(2)
    members.restore({**copies, "c": members.copy("c")})
    members.acknowledged.clear()
    members.start("a", "b")
    elect(members, "a")
    assert members.volumes["c"].hard_state.term == members.status("a").term + terms - 1
    return members


def led_by_the_newer_copy(seed=0):
    """Return members whose `a` and `b` have served, taken snapshots and restarted, and now ignore their leader `c`."""
    members = restored_before_an_election(terms=2, seed=seed)
    while not all(members.status(name).snapshot_index for name in "ab"):
        members.write()
    members.stop()
    members.start(*"cab")
    set_eligible(members, "c")
    members.until(lambda: all("leader c " in (members.status(name).waiting_for or "") for name in "ab"))
    set_eligible(members, "abc")
    return members


def test_member_on_the_newer_copy_keeps_its_term_and_its_volume_is_archived():
    members = restored_before_an_election(terms=1)
    copy = members.copy("c")
    members.start("c")
    members.until(lambda: is_whole(members))
    (archive,) = members.archives
    assert (archive.entries, archive.hard_state) == (copy.entries, copy.hard_state)
    assert members.status("a").term == copy.hard_state.term


@pytest.mark.parametrize("seed", range(5))
def test_newer_copy_that_wins_an_election_does_not_stop_the_members_that_have_served(seed):
    members = led_by_the_newer_copy(seed)
    members.until(lambda: is_whole(members))
    assert {archive.member for archive in members.archives} <= {"c"}
    assert all(members.keys(name) >= members.acknowledged for name in "abc")


def test_status_names_an_ignored_leader_until_that_leader_stops():
    members = led_by_the_newer_copy()
    assert members.stopped == set()
    members.stop("c")
    assert members.status("a").waiting_for is None
    elect(members, "a")
    assert members.keys("a") >= members.acknowledged


def test_member_that_has_caught_up_never_stops():
    members = restored_before_an_election(terms=2)
    members.write(3)
    members.stop("a")
    members.advance(2000)
    follower = members.running["b"].driver
    members.start("c")
    members.advance(1)
    status = members.status("b")
    assert status.caught_up
    index, term = status.commit_index, status.term + 1
    contradiction = AppendEntries("c", "b", term, 1, index, term, index, ())
    follower.receive(members.running["c"].driver.identity, [contradiction], members.now)
    members.step()
    assert members.status("b").term == term, "the message has arrived"
    assert members.stopped == set()
