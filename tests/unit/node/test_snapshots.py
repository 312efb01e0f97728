"""Snapshots: taking, restoring and installing them while the driver continues to work."""

from copy import replace

import pytest

from raftq_k8s.node.actions import LoadStateChunk, SnapshotReceipt
from raftq_k8s.node.snapshots import OVERDUE_FACTOR, SnapshotBounds, SnapshotManager
from raftq_k8s.node.transport import ProposalRejected, ProposalUnknown
from raftq_k8s.raft import state as core
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.membership import Membership
from raftq_k8s.raft.messages import Entry, EntryKind, SnapshotChunk, SnapshotMetadata
from raftq_k8s.raft.persistence import Write
from raftq_k8s.raft.types import Index, Term
from raftq_k8s.state.commands import Applied, DeleteKey, PutKey, encode
from raftq_k8s.state.machine import SnapshotDamaged, StateMachine
from raftq_k8s.storage.volume import PLENTY_BYTES, DiskSpace, VolumeState
from tests.support.raft.driver_cluster import DriverCluster, member, record

ABC = ("a", "b", "c")
TIGHT = RaftConfig(entries_kept_behind_snapshot=0, cached_log_bytes=0, max_chunk_bytes=100)
OFTEN = SnapshotBounds(after_entries=10, chunk_bytes=64)


def put(number: int) -> bytes:
    return encode(PutKey(f"key{number % 20}", b'"%d %s"' % (number, b"x" * 30)))


def tight(*names: str) -> DriverCluster:
    return DriverCluster(*names, config=TIGHT, bounds=OFTEN)


def write_many(cluster: DriverCluster, leader: str, first: int, last: int) -> None:
    for number in range(first, last + 1):
        cluster.submit(leader, put(number))


def after_writes(last: int, *names: str) -> DriverCluster:
    cluster = tight(*names)
    write_many(cluster, cluster.elect(), 1, last)
    cluster.advance(500)
    return cluster


def write_without(cluster: DriverCluster, leader: str, slow: str, first: int, last: int) -> None:
    """Write until the slow node needs a snapshot, then reconnect it."""
    cluster.cut = {slow}
    write_many(cluster, leader, first, last)
    assert cluster[leader].volume.base > cluster[slow].volume.last_index
    cluster.cut = set()


def chunk_writes(writes: list[tuple[object, Write]]) -> list[Write]:
    return [write for written, write in writes if isinstance(written, SnapshotReceipt)]


def until_a_chunk_is_pending(cluster: DriverCluster, leader: str, name: str) -> None:
    """Let no write complete on that node."""
    cluster[name].disk_completes = False
    for number in range(1, 30):
        cluster.submit(leader, put(number))
        while cluster[name].writes and not chunk_writes(list(cluster[name].writes)):
            cluster[name].end_a_write(cluster.now)
            cluster.settle()
    assert chunk_writes(list(cluster[name].writes))


# ------------------------------------------------------------------------------------------------------------- taking


def test_snapshot_is_taken_after_its_bound_and_the_log_is_compacted() -> None:
    cluster = after_writes(60, *ABC)
    for held in cluster.nodes.values():
        status = held.driver.status(cluster.now)
        assert status.last_index - 30 <= status.snapshot_index <= status.applied_index
        assert held.volume.snapshot is not None
        assert held.volume.snapshot.index == status.snapshot_index
        assert held.volume.snapshot.membership.voters == record(*ABC).members
        assert held.volume.base == status.base_index == status.snapshot_index


def test_status_tells_size_and_age_of_snapshot_and_log() -> None:
    cluster = after_writes(60, "a")
    status, metadata = cluster["a"].driver.status(cluster.now), cluster["a"].volume.snapshot
    assert metadata is not None
    assert status.snapshot_bytes == metadata.size
    assert status.snapshot_age_ms is not None
    assert 500 <= status.snapshot_age_ms < 1000
    cluster.submit("a", put(61))
    assert cluster["a"].driver.status(cluster.now).log_bytes > status.log_bytes


def test_replicas_make_equal_snapshots() -> None:
    cluster = after_writes(60, *ABC)
    taken = {held.volume.snapshot for held in cluster.nodes.values()} - {None}
    assert len({each.checksum for each in taken if each}) == len({each.index for each in taken if each})


def test_log_writes_pass_between_snapshot_chunks() -> None:
    cluster = after_writes(9, "a")
    cluster["a"].disk_completes = False
    written = 0
    for number in range(10, 60):
        before = len(cluster["a"].history)
        cluster.submit("a", put(number))
        writes = [write for actions in cluster["a"].history[before:] for write in actions.writes]
        assert any(write.entries for _, write in writes)
        written += len(chunk_writes(writes))
        pending = chunk_writes(list(cluster["a"].writes))
        assert len(pending) <= 3, "a few for each entry"
        while cluster["a"].writes:  # complete all pending writes; the next ones follow from them
            cluster["a"].end_a_write(cluster.now)
    assert written > 10
    assert cluster["a"].volume.snapshot is not None


def test_snapshot_holds_the_state_of_one_moment() -> None:
    cluster = tight("a")
    cluster.elect()
    until_a_chunk_is_pending(cluster, "a", "a")
    frozen = cluster["a"].document.whole()
    while cluster["a"].volume.snapshot is None:
        cluster.submit("a", put(11))
        cluster["a"].end_a_write(cluster.now)
        cluster.settle()
    assert cluster["a"].document.whole() != frozen
    assert restored_document(cluster["a"].volume) == frozen


def restored_document(volume: VolumeState) -> tuple[bytes, int]:
    assert volume.snapshot is not None
    state = StateMachine(1 << 20)
    restoring = state.start_restore()
    restoring.feed(volume.read_snapshot(volume.snapshot.index, 0, volume.snapshot.size) or b"")
    state.install(restoring)
    return state.document.whole()


# ------------------------------------------------------------------------------------------------------------ restoring


@pytest.mark.parametrize("tail_bytes", [0, 300, 1 << 20])
def test_45_committed_data_survives_a_full_restart(tail_bytes: int) -> None:
    """Sources: the snapshot, the cached end of the log, and the entries before it."""
    cluster = after_writes(47, *ABC)
    before = {name: held.document.whole() for name, held in cluster.nodes.items()}
    for name in ABC:
        cluster.restart(name, tail_bytes)
    cluster.elect()
    cluster.advance(500)
    assert {name: held.document.whole() for name, held in cluster.nodes.items()} == before


def test_long_log_is_loaded_after_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(core, "MAX_LOADED_BYTES", 200)
    cluster = DriverCluster("a", config=TIGHT)
    cluster.elect()
    write_many(cluster, "a", 1, 40)
    before = cluster["a"].document.whole()
    cluster.restart("a", tail_bytes=0)
    cluster.elect()
    cluster.advance(100)
    assert cluster["a"].document.whole() == before
    assert sum(len(actions.loads) for actions in cluster["a"].history) > 3


def test_nothing_is_applied_before_the_snapshot_is_restored() -> None:
    cluster = after_writes(47, "a", "b", "c")
    before = cluster["a"].document.whole()
    cluster["a"].loads_complete = False
    cluster.restart("a")
    cluster.advance(5_000)
    token = cluster.read("a")
    status = cluster["a"].driver.status(cluster.now)
    assert status.commit_index > status.snapshot_index > status.applied_index == 0
    assert token not in cluster["a"].reads
    cluster["a"].loads_complete = True
    cluster.advance(100)
    assert cluster["a"].document.whole() == before
    assert isinstance(cluster["a"].reads[token], int)


def test_damaged_snapshot_raises() -> None:
    cluster = after_writes(47, "a")
    volume = cluster["a"].volume
    volume.snapshot_data = b"\0" * len(volume.snapshot_data)
    cluster.restart("a")
    with pytest.raises(SnapshotDamaged):
        cluster.settle()


# ----------------------------------------------------------------------------------------------------------- installing


def test_39_slow_follower_catches_up_by_snapshot() -> None:
    cluster = tight(*ABC)
    leader = cluster.elect()
    slow, other = cluster.others(leader)
    write_many(cluster, leader, 1, 5)
    write_without(cluster, leader, slow, 6, 80)
    cluster.advance(2_000)
    assert cluster[slow].document.whole() == cluster[leader].document.whole()
    assert cluster[slow].volume.base > 5
    write_many(cluster, leader, 81, 83)
    cluster.advance(200)
    assert cluster[slow].document.whole() == cluster[other].document.whole()
    assert cluster[slow].driver.status(cluster.now).snapshot_index > 5


def test_follower_killed_during_a_snapshot_catches_up() -> None:
    cluster = tight(*ABC)
    leader = cluster.elect()
    slow, _ = cluster.others(leader)
    write_without(cluster, leader, slow, 1, 80)
    cluster[slow].disk_completes = False
    while cluster[slow].volume._incomplete is None:
        cluster.advance(10)
        while cluster[slow].writes and cluster[slow].volume._incomplete is None:
            cluster[slow].end_a_write(cluster.now)
    cluster[slow].disk_completes = True
    cluster.restart(slow)
    cluster.elect()
    cluster.advance(3_000)
    assert cluster[slow].document.whole() == cluster[leader].document.whole()


def test_arriving_snapshot_cancels_the_own_one() -> None:
    cluster = tight(*ABC)
    leader = cluster.elect()
    slow, _ = cluster.others(leader)
    until_a_chunk_is_pending(cluster, leader, slow)
    write_without(cluster, leader, slow, 13, 80)
    for _ in range(100):
        cluster.advance(100)
        if any(
            write.received_chunk and not isinstance(written, SnapshotReceipt) for written, write in cluster[slow].writes
        ):
            break
    assert cluster[slow].driver._snapshots._writer is None
    cluster[slow].disk_completes = True
    cluster.advance(3_000)
    assert cluster[slow].document.whole() == cluster[leader].document.whole()


def test_proposals_covered_by_a_snapshot_have_an_unknown_outcome() -> None:
    cluster = tight(*ABC)
    old = cluster.elect()
    cluster.advance(100)
    cluster.cut = {old}
    token = cluster.submit(old, put(1), timeout=60_000.0)
    leader = cluster.elect()
    write_many(cluster, leader, 2, 80)
    assert token not in cluster[old].resolved
    cluster.cut = set()
    cluster.advance(3_000)
    assert cluster[old].resolved[token] == ProposalUnknown()
    assert cluster[old].document.whole() == cluster[leader].document.whole()


def test_no_snapshot_is_started_while_one_is_sent() -> None:
    cluster = tight(*ABC)
    leader = cluster.elect()
    slow, other = cluster.others(leader)
    write_without(cluster, leader, slow, 1, 60)
    cluster.hold_messages = True
    cluster.advance(100)
    cluster.hold_messages = False
    while not any(isinstance(message, SnapshotChunk) for _, _, message in cluster.network):
        cluster._deliver()
        cluster._act()
        while cluster._end_a_write() or cluster._load():
            pass
    sent = cluster[leader].driver.status(cluster.now).snapshot_index
    cluster.lost = SnapshotChunk
    write_many(cluster, leader, 61, 75)
    assert cluster[leader].driver.status(cluster.now).snapshot_index == sent
    assert cluster[other].driver.status(cluster.now).snapshot_index > sent
    write_many(cluster, leader, 76, 60 + 25 * OVERDUE_FACTOR)
    assert cluster[leader].driver.status(cluster.now).snapshot_index > sent


# --------------------------------------------------------------------------------------------------------- disk space


def with_space(cluster: DriverCluster, name: str, free_bytes: int, limit_bytes: int = PLENTY_BYTES) -> None:
    cluster[name].driver.disk_space_changed(DiskSpace(False, free_bytes, limit_bytes), cluster.now)
    cluster.settle()


def test_70_snapshot_that_does_not_fit_is_not_started() -> None:
    cluster = tight("a")
    leader = cluster.elect()
    with_space(cluster, leader, free_bytes=100)
    write_many(cluster, leader, 1, 40)
    assert cluster[leader].volume.snapshot is None
    assert cluster[leader].volume._incomplete is None
    with_space(cluster, leader, free_bytes=PLENTY_BYTES)
    assert cluster[leader].volume.snapshot is not None


def test_70_snapshot_is_given_up_and_the_log_stays_when_others_take_its_space() -> None:
    cluster = tight("a")
    leader = cluster.elect()
    until_a_chunk_is_pending(cluster, leader, leader)
    with_space(cluster, leader, free_bytes=100)
    cluster[leader].disk_completes = True
    cluster.submit(leader, put(30))
    volume = cluster[leader].volume
    assert (volume.snapshot, volume.incomplete_snapshot, volume.base) == (None, (0, 0), 0)
    with_space(cluster, leader, free_bytes=PLENTY_BYTES)
    assert restored_document(volume) == cluster[leader].document.whole()


def test_70_writes_are_rejected_before_they_use_up_the_space_of_the_next_snapshot() -> None:
    cluster = tight("a")
    leader = cluster.elect()
    with_space(cluster, leader, free_bytes=5_000, limit_bytes=5_000)
    commands = [encode(PutKey(f"key{number}", b'"%s"' % (b"x" * 30))) for number in range(100)]
    results = [cluster[leader].resolved[cluster.submit(leader, command)] for command in commands]
    assert results[-1] == ProposalRejected("full")
    assert cluster[leader].driver.status(cluster.now).volume_full
    assert cluster[leader].volume.snapshot is not None


def test_70_deleting_keys_ends_a_full_disk() -> None:
    cluster = DriverCluster("a", config=TIGHT, bounds=SnapshotBounds(after_bytes=2_000, chunk_bytes=64))
    leader = cluster.elect()
    write_many(cluster, leader, 1, 30)
    with_space(cluster, leader, free_bytes=1_000, limit_bytes=1_500)
    assert cluster[leader].resolved[cluster.submit(leader, put(1))] == ProposalRejected("full")
    for number in range(20):
        cluster.submit(leader, encode(DeleteKey(f"key{number}")))
    assert isinstance(cluster[leader].resolved[cluster.submit(leader, put(1))], Applied)


def test_ineligible_voter_wins_no_term_until_the_candidate_has_space_for_its_snapshot() -> None:
    cluster = tight(*ABC)
    leader = cluster.elect()
    candidate, ineligible = cluster.others(leader)
    driver = cluster[ineligible].driver
    driver.set_eligible(False, cluster.now)
    with_space(cluster, candidate, free_bytes=500)
    write_without(cluster, leader, candidate, 1, 80)
    cluster.advance(3_000)
    cluster.cut = {leader}
    cluster.advance(20_000)
    assert driver.status(cluster.now).elections["won"] == 0
    with_space(cluster, candidate, free_bytes=PLENTY_BYTES)
    assert cluster.elect() == candidate


def test_70_follower_waits_for_space_before_it_receives_a_snapshot() -> None:
    cluster = tight(*ABC)
    leader = cluster.elect()
    slow, _ = cluster.others(leader)
    with_space(cluster, slow, free_bytes=500)
    write_without(cluster, leader, slow, 1, 80)
    cluster.advance(3_000)
    status = cluster[slow].driver.status(cluster.now)
    assert (cluster[slow].volume._incomplete, status.volume_full) == (None, True)
    assert 0 < status.ignored_messages["snapshot-without-space"] < 50
    assert cluster.elect() == leader
    with_space(cluster, slow, free_bytes=PLENTY_BYTES)
    cluster.advance(3_000)
    assert cluster[slow].document.whole() == cluster[leader].document.whole()
    assert not cluster[slow].driver.status(cluster.now).volume_full


# ----------------------------------------------------------------------------------------------------------- in short


def entries(count: int, size: int) -> tuple[Entry, ...]:
    return tuple(Entry(Index(index), Term(1), EntryKind.COMMAND, b"x" * size) for index in range(1, count + 1))


def taken(snapshots: SnapshotManager, index: int) -> SnapshotMetadata:
    snapshots.start(Index(index), Term(1), Membership(()))
    while writes := snapshots.next_writes():
        assert snapshots.next_writes() == []
        if metadata := snapshots.persisted(writes[-1][0]):
            return metadata
    raise AssertionError("it never ends")


def test_bytes_or_entries_make_a_snapshot_due() -> None:
    bounds = SnapshotBounds(after_bytes=1_000, after_entries=10)
    by_bytes, by_entries = SnapshotManager(StateMachine(), bounds), SnapshotManager(StateMachine(), bounds)
    by_bytes.applied(entries(1, 900))
    by_entries.applied(entries(9, 1))
    assert not by_bytes.is_due()
    assert not by_entries.is_due()
    by_bytes.applied(entries(1, 100))
    by_entries.applied(entries(1, 1))
    assert by_bytes.is_due()
    assert by_entries.is_due()
    assert not by_bytes.is_overdue()


def test_large_state_needs_a_longer_log() -> None:
    state = StateMachine()
    state.apply(Index(1), encode(PutKey("large", b'"%s"' % (b"x" * 5_000))))
    snapshots = SnapshotManager(state, SnapshotBounds(after_bytes=1_000))
    metadata = taken(snapshots, 1)
    assert metadata.size > 5_000
    snapshots.applied(entries(1, 4_000))
    assert not snapshots.is_due()
    snapshots.applied(entries(1, metadata.size - 4_000))
    assert snapshots.is_due()


def test_deletion_of_much_data_makes_a_snapshot_due() -> None:
    state = StateMachine()
    state.apply(Index(1), encode(PutKey("large", b'"%s"' % (b"x" * 5_000))))
    snapshots = SnapshotManager(state, SnapshotBounds(after_bytes=4_000))
    taken(snapshots, 1)
    assert not snapshots.is_due()
    state.apply(Index(2), encode(DeleteKey("large")))
    snapshots.applied(entries(1, 10))
    assert snapshots.is_due()


def test_receipt_of_a_cancelled_snapshot_is_ignored() -> None:
    state = StateMachine()
    state.apply(Index(1), encode(PutKey("colour", b'"red"')))
    snapshots = SnapshotManager(state, SnapshotBounds(chunk_bytes=8))
    snapshots.start(Index(1), Term(1), Membership(()))
    (late,) = snapshots.next_writes()
    snapshots.cancel()
    assert snapshots.next_writes() == []
    state.apply(Index(2), encode(PutKey("colour", b'"blue"')))
    snapshots.start(Index(2), Term(1), Membership(()))
    (first,) = snapshots.next_writes()
    assert snapshots.persisted(late[0]) is None
    assert snapshots.next_writes() == [], "the first chunk is not written yet"
    assert snapshots.persisted(first[0]) is None
    assert snapshots.next_writes() != []


def test_snapshot_is_complete_before_the_log_is_much_longer() -> None:
    state = StateMachine()
    state.apply(Index(1), encode(PutKey("large", b'"%s"' % (b"x" * 10_000))))
    snapshots = SnapshotManager(state, SnapshotBounds(chunk_bytes=100))
    snapshots.start(Index(1), Term(1), Membership(()))
    steps = 0
    while writes := snapshots.next_writes():
        snapshots.applied(entries(1, 1_000))
        snapshots.persisted(writes[-1][0])
        steps += 1
    assert steps < 10


def test_finalizing_snapshot_is_not_cancelled() -> None:
    snapshots = SnapshotManager(StateMachine(), SnapshotBounds())
    snapshots.start(Index(1), Term(1), Membership(()))
    ((receipt, write),) = snapshots.next_writes()
    while write.finalized_snapshot is None:
        snapshots.persisted(receipt)
        ((receipt, write),) = snapshots.next_writes()
    snapshots.cancel()
    assert snapshots.persisted(receipt) == write.finalized_snapshot


def test_chunks_of_a_replaced_restore_are_ignored() -> None:
    source = StateMachine()
    source.apply(Index(1), encode(PutKey("colour", b'"red"')))
    held = VolumeState(member("a"), record("a").members[0].incarnation)
    writer = SnapshotManager(source, SnapshotBounds())
    writer.start(Index(1), Term(1), Membership(()))
    while writes := writer.next_writes():
        for receipt, write in writes:
            held.apply(write)
            writer.persisted(receipt)
    assert held.snapshot is not None

    state = StateMachine()
    snapshots = SnapshotManager(state, SnapshotBounds(chunk_bytes=8))
    snapshots.restore(replace(held.snapshot, index=Index(0)))
    stale = snapshots.next_load()
    assert stale is not None
    assert snapshots.next_load() is None
    assert snapshots.loaded(stale, None) is None, "it is gone: a later one has taken its place"
    snapshots.restore(held.snapshot)
    assert snapshots.loaded(stale, b"something else") is None
    while (wanted := snapshots.next_load()) is not None:
        done = snapshots.loaded(wanted, held.read_snapshot(wanted.index, wanted.offset, wanted.max_bytes))
    assert done == held.snapshot
    assert state.document.get("colour") == (b'"red"', 1)
    assert snapshots.loaded(LoadStateChunk(Index(1), 0, 8), b"again") is None


def test_command_after_the_snapshot_is_answered() -> None:
    cluster = tight(*ABC)
    leader = cluster.elect()
    write_many(cluster, leader, 1, 30)
    token = cluster.submit(leader, put(31))
    assert isinstance(cluster[leader].resolved[token], Applied)
