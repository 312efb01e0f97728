"""Snapshots and compaction. The numbers in the names are those of the scenarios in `tests/scenarios.md`."""

from collections.abc import Callable
from copy import replace
from zlib import crc32

import pytest

from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.log import COMPACTION_STEP, ENTRY_OVERHEAD_BYTES
from raftq_k8s.raft.membership import AddLearner
from raftq_k8s.raft.messages import (
    AppendEntries,
    AppendResponse,
    Entry,
    EntryKind,
    Message,
    SnapshotChunk,
    SnapshotMetadata,
    SnapshotResponse,
)
from raftq_k8s.raft.output import LoadChunk, LoadEntries
from raftq_k8s.raft.persistence import Compaction
from raftq_k8s.raft.progress import Leader, ReplicationMode
from raftq_k8s.raft.state import MAX_APPLY_BATCH
from raftq_k8s.raft.types import NO_INDEX, Index, MemberId, Term
from tests.support.raft.raft_cluster import STEP, Cluster, Node

A, B, C = MemberId("a"), MemberId("b"), MemberId("c")
SMALL = RaftConfig(entries_kept_behind_snapshot=0, cached_log_bytes=0, max_chunk_bytes=100, lease_reads=True)
"""Logs are compacted up to the snapshot, which takes several chunks."""
ON_VOLUME = RaftConfig(cached_log_bytes=0, max_append_bytes=200)
"""Most of the log is only on the volume, and takes several appends."""


def propose(cluster: Cluster, name: str, count: int, word: str = "x") -> None:
    for number in range(count):
        cluster.propose(name, f"{word}{number}".encode())
        cluster.settle()
    cluster.advance(60)


def led_by(name: str, settings: RaftConfig | None = None) -> Cluster:
    cluster = Cluster("a", "b", "c", settings=settings)
    cluster.elect(name)
    cluster.advance(100)
    return cluster


def without_c(settings: RaftConfig = SMALL, *, count: int = 40) -> Cluster:
    """The leader a and the follower b have continued without c."""
    cluster = led_by("a", settings)
    cluster.isolate("c")
    propose(cluster, "a", count)
    return cluster


def lagging(settings: RaftConfig = SMALL, *, count: int = 40) -> Cluster:
    """Both have compacted entries that c needs."""
    cluster = without_c(settings, count=count)
    for name in "ab":
        cluster.snapshot(name)
    assert cluster["a"].state.log.base > cluster["c"].state.log.last_index
    return cluster


def catching_up(settings: RaftConfig = SMALL) -> Cluster:
    """c can be reached again."""
    cluster = lagging(settings)
    cluster.heal()
    return cluster


def tick(cluster: Cluster, milliseconds: float = STEP) -> None:
    """Let time pass without delivering messages."""
    cluster.now += milliseconds
    for node in cluster.live:
        node.core.tick(cluster.now)


def pace(cluster: Cluster, name: str, peer: str) -> ReplicationMode:
    role = cluster[name].state.role
    assert isinstance(role, Leader)
    return role.progress[MemberId(peer)].mode


def is_chunk(message: Message) -> bool:
    return isinstance(message, SnapshotChunk)


def is_about_snapshots(message: Message) -> bool:
    return isinstance(message, SnapshotChunk | SnapshotResponse)


def until_chunk(cluster: Cluster) -> SnapshotChunk:
    """Continue until a chunk is on the network, and remove it."""
    for _ in range(400):
        for node in cluster.live:
            node.collect()
        cluster.sync()
        if chunks := cluster.take(is_chunk):
            assert isinstance(chunks[0], SnapshotChunk)
            return chunks[0]
        if not cluster.deliver():
            tick(cluster)
    raise AssertionError("no chunk was sent")


def until_installed(cluster: Cluster) -> Node:
    """Continue until c has received the last chunk, which its disk has not written yet."""
    node = cluster.nodes["c"]
    while not node.installed:
        node.sync()
        cluster.deliver([until_chunk(cluster)])
    return node


def append_of_the_rest(cluster: Cluster, commit: Index = NO_INDEX) -> AppendEntries:
    """Entries that a has applied and c needs."""
    last = cluster["c"].state.log.last_index
    return AppendEntries(A, C, Term(1), 1, last, Term(1), commit, tuple(cluster.nodes["a"].applied[last:]))


def answers(cluster: Cluster, name: str = "c") -> list[SnapshotResponse]:
    cluster.nodes[name].collect()
    cluster.nodes[name].sync()
    return [m for m in cluster.take(lambda m: m.source == name) if isinstance(m, SnapshotResponse)]


def same_everywhere(cluster: Cluster) -> bool:
    return len({tuple(node.applied) for node in cluster.live}) == 1


# ------------------------------------------------------------------------------------------------------ a slow follower


def test_39_slow_node_snapshot() -> None:
    """A slow follower catches up with a snapshot, and then gets entries."""
    cluster = catching_up()
    cluster.advance(500)
    assert cluster.nodes["c"].installed == 1
    assert cluster["c"].state.log.base == cluster["a"].state.log.base
    assert same_everywhere(cluster)
    assert pace(cluster, "a", "c") is ReplicationMode.REPLICATE
    propose(cluster, "a", 5, "after")
    assert same_everywhere(cluster)
    assert cluster.nodes["c"].installed == 1


def test_39_one_rejection_starts_snapshot() -> None:
    cluster = lagging()
    propose(cluster, "a", 10)
    assert cluster["a"].state.log.last_index > cluster["a"].state.log.base + 5
    cluster.heal()
    refusals = 0
    while not cluster.take(is_chunk):
        tick(cluster)
        cluster.sync()
        batch = cluster.take(lambda message: not is_chunk(message))
        refusals += sum(isinstance(m, AppendResponse) and m.source == "c" and not m.success for m in batch)
        cluster.deliver(batch)
    assert refusals == 1


def test_39_next_chunk_waits_for_peer_disk() -> None:
    cluster = catching_up()
    chunk = until_chunk(cluster)
    assert (chunk.offset, len(chunk.data)) == (0, 100)
    cluster.nodes["c"].slow_disk = True
    cluster.deliver([chunk])
    cluster.advance(100)
    assert not cluster.take(is_about_snapshots)
    cluster.nodes["c"].slow_disk = False
    (answer,) = answers(cluster)
    assert (answer.offset, answer.installed) == (100, False)
    cluster.deliver([answer])
    assert until_chunk(cluster).offset == 100


def test_39_heartbeats_continue_during_snapshot() -> None:
    cluster = lagging()
    cluster.isolate("b")
    cluster.cut -= {("a", "c"), ("c", "a")}
    cluster.nodes["c"].slow_disk = True
    for _ in range(100):
        cluster.advance(cluster.settings.round_interval)
        until = cluster["a"].lease_until
        assert until is not None
        assert until > cluster.now
        assert cluster["c"].state.leadership.leader == "a"
    assert pace(cluster, "a", "c") is ReplicationMode.SNAPSHOT
    assert cluster["a"].state.leadership.term == 1


def test_39_chunk_is_a_heartbeat() -> None:
    cluster = catching_up()
    chunk = until_chunk(cluster)
    cluster.now += 150
    cluster.deliver([chunk])
    core = cluster["c"].state
    assert core.refuse_votes_until == cluster.now + cluster.settings.vote_refusal_period
    (answer,) = answers(cluster)
    assert (answer.round, answer.vote_refusal_period) == (chunk.round, cluster.settings.vote_refusal_period)
    leader = cluster["a"].state.role
    assert isinstance(leader, Leader)
    leader.acknowledged_rounds.pop(C)
    cluster.deliver([answer])
    assert leader.acknowledged_rounds[C] == chunk.round


def test_39_chunk_carries_cancelled_transfers() -> None:
    cluster = lagging()
    cluster["a"].transfer(C, cluster.now)
    cluster.cancel_transfer("a")
    cluster.heal()
    cluster.deliver([until_chunk(cluster)])
    assert cluster["c"].state.last_cancelled_transfer == (1, 1)


@pytest.mark.parametrize("lost", [0, 1, 2])
def test_39_lost_chunk_is_resent(lost: int) -> None:
    cluster = catching_up()
    for _ in range(lost):
        cluster.deliver([until_chunk(cluster)])
        cluster.settle_without(is_chunk)
    until_chunk(cluster)
    cluster.advance(2 * cluster.settings.vote_refusal_period)
    assert same_everywhere(cluster)


def test_39_lost_response_repeats_one_chunk() -> None:
    cluster = catching_up()
    cluster.deliver([until_chunk(cluster)])
    assert len(answers(cluster)) == 1
    again = until_chunk(cluster)
    assert again.offset == 0
    cluster.deliver([again])
    (answer,) = answers(cluster)
    assert answer.offset == 100
    cluster.deliver([answer])
    assert until_chunk(cluster).offset == 100


def test_slow_disk_is_asked_for_a_chunk_only_once() -> None:
    """Otherwise, each heartbeat would queue another read ahead of the leader's writes."""
    cluster = catching_up()
    until_chunk(cluster)
    cluster.nodes["a"].slow_disk = True
    cluster.advance(cluster.settings.vote_refusal_period + 4 * cluster.settings.heartbeat)
    assert sum(isinstance(each, LoadChunk) for each in cluster.nodes["a"].loads) == 1


def test_39_nothing_is_resent_to_silent_peer() -> None:
    cluster = catching_up()
    until_chunk(cluster)
    cluster.isolate("c")
    cluster.nodes["a"].slow_disk = True
    cluster.advance(20 * cluster.settings.vote_refusal_period)
    assert not cluster.nodes["a"].loads
    cluster.nodes["a"].slow_disk = False
    cluster.heal()
    cluster.advance(500)
    assert same_everywhere(cluster)


def test_39_duplicated_and_reordered_chunks_are_harmless() -> None:
    """All snapshot messages arrive twice, and all earlier ones again in reverse order."""
    cluster = catching_up()
    past: list[Message] = []
    sent = 0
    for _ in range(400):
        news = cluster.take(is_about_snapshots)
        sent += sum(map(is_chunk, news))
        past += news
        cluster.deliver([*news, *news, *reversed(past[-6:])])
        for node in cluster.live:
            node.collect()
        cluster.sync()
        if not news:
            cluster.deliver()
            tick(cluster)
    metadata = cluster["a"].state.snapshot
    assert metadata is not None
    assert same_everywhere(cluster)
    assert cluster.nodes["c"].installed == 1
    assert sent < 4 * metadata.size / 100


def test_39_chunk_of_earlier_term_is_rejected() -> None:
    cluster = catching_up()
    late = until_chunk(cluster)
    cluster.nodes["a"].crash()
    cluster.elect("b")
    before = cluster["c"].state.leadership, cluster["c"].state.log.last_index
    cluster.deliver([late])
    assert (cluster["c"].state.leadership, cluster["c"].state.log.last_index) == before
    (answer,) = answers(cluster)
    assert (answer.term, answer.round, answer.vote_refusal_period, answer.installed) == (2, 0, 0.0, False)
    cluster.nodes["a"].start()
    cluster["a"].step(answer, cluster.now)
    assert cluster["a"].state.leadership.term == 2


def test_39_new_leader_resumes_equal_snapshot() -> None:
    """Replicas at the same index produce the same bytes."""
    cluster = lagging()
    assert cluster["a"].state.snapshot == cluster["b"].state.snapshot
    cluster.heal()
    for _ in range(3):
        cluster.deliver([until_chunk(cluster)])
    cluster.nodes["a"].crash()
    cluster.take()
    while cluster["b"].state.leadership.role != "leader":
        cluster["c"].set_eligible(False, cluster.now)
        tick(cluster)
        cluster.sync()
        cluster.deliver(cluster.take(lambda m: not is_about_snapshots(m)))
    first = until_chunk(cluster)
    assert (first.source, first.offset) == (B, 0)
    cluster.deliver([first])
    second = until_chunk(cluster)
    assert second.offset == 300
    cluster.deliver([second])
    cluster.advance(1000)
    assert cluster.nodes["c"].applied == cluster.nodes["b"].applied
    assert cluster.nodes["c"].installed == 1


def test_39_new_leader_restarts_different_snapshot() -> None:
    cluster = without_c()
    earlier = cluster.snapshot("b")
    propose(cluster, "a", 10)
    later = cluster.snapshot("a")
    assert earlier.index < later.index
    cluster.heal()
    for _ in range(3):
        cluster.deliver([until_chunk(cluster)])
    cluster.nodes["a"].crash()
    cluster["c"].set_eligible(False, cluster.now)
    cluster.advance(3000)
    assert cluster["b"].state.leadership.established
    assert cluster.nodes["c"].applied == cluster.nodes["b"].applied
    assert cluster["c"].state.snapshot == earlier


@pytest.mark.parametrize("kept", [0, 20])
def test_39_replaced_snapshot_restarts(kept: int) -> None:
    """Whether or not the log still starts before the end of the first snapshot."""
    cluster = catching_up(RaftConfig(entries_kept_behind_snapshot=kept, cached_log_bytes=0, max_chunk_bytes=100))
    cluster.deliver([until_chunk(cluster)])
    propose_held(cluster, 10)
    later = snapshot_held(cluster, "a")
    while (chunk := until_chunk(cluster)).metadata != later:
        cluster.deliver([chunk])
    assert chunk.offset == 0
    cluster.deliver([chunk])
    cluster.advance(500)
    assert same_everywhere(cluster)
    assert cluster["c"].state.snapshot == later


def propose_held(cluster: Cluster, count: int) -> None:
    """While no snapshot messages arrive."""
    for number in range(count):
        cluster.propose("a", b"held%d" % number)
        cluster.settle_without(is_about_snapshots)


def snapshot_held(cluster: Cluster, name: str) -> SnapshotMetadata:
    cluster.nodes[name].take_snapshot()
    cluster.settle_without(is_about_snapshots)
    metadata = cluster[name].state.snapshot
    assert metadata is not None
    return metadata


def test_39_missing_snapshot_is_reloaded_after_replacement() -> None:
    """No endless exchange between the finalized snapshot on disk and the call that reports it."""
    cluster = catching_up()
    cluster["a"].tick(cluster.now)
    while not (loads := [each for each in cluster.nodes["a"].loads if isinstance(each, LoadChunk)]):
        cluster.now += 5
        cluster["a"].tick(cluster.now)
        for node in cluster.live:
            node.collect()
        cluster.deliver()
    cluster.nodes["a"].loads = []
    cluster["a"].snapshot_chunk_loaded(loads[0], None, cluster.now)
    cluster.nodes["a"].collect()
    assert not cluster.nodes["a"].loads
    cluster.advance(2 * cluster.settings.vote_refusal_period)
    assert same_everywhere(cluster)


def test_39_crashed_follower_restarts_transfer() -> None:
    cluster = catching_up()
    for _ in range(3):
        cluster.deliver([until_chunk(cluster)])
        cluster.sync()
    cluster.nodes["c"].crash()
    cluster.nodes["c"].start()
    assert cluster["c"].state.log.last_index < cluster["a"].state.log.base
    cluster.advance(1000)
    assert same_everywhere(cluster)


def test_39_crash_before_last_write_keeps_old_log() -> None:
    cluster = catching_up()
    before = list(cluster.nodes["c"].disk.entries)
    node = until_installed(cluster)
    assert node.core.state.log.base == cluster["a"].state.log.base
    node.crash()
    assert node.disk.entries == before
    node.start()
    assert node.core.state.log.base == 0
    cluster.advance(1000)
    assert same_everywhere(cluster)


def test_39_installed_snapshot_survives_restart() -> None:
    cluster = catching_up()
    cluster.advance(500)
    node = cluster.nodes["c"]
    node.crash()
    node.start()
    node.collect()
    metadata = cluster["a"].state.snapshot
    assert metadata is not None
    assert node.core.state.commit == node.core.state.log.base == metadata.index == node.core.state.applied
    assert [entry.index for entry in node.applied] == list(range(1, metadata.index + 1))
    cluster.advance(500)
    assert same_everywhere(cluster)


def test_39_snapshot_replaces_conflicting_log() -> None:
    """c has entries beyond the snapshot that no other member has. All of them are removed."""
    cluster = led_by("c", SMALL)
    cluster.isolate("c")
    cluster["c"].propose([b"lost%d" % number for number in range(90)], cluster.now)
    cluster.settle()
    lost = cluster["c"].state.log.last_index
    cluster.elect("a")
    propose(cluster, "a", 40)
    metadata = cluster.snapshot("a")
    assert metadata.index < lost
    cluster.heal()
    cluster.advance(500)
    assert cluster["c"].state.log.last_index == cluster["a"].state.log.last_index < lost
    assert same_everywhere(cluster)
    assert not [command for command in cluster.nodes["c"].commands if command.startswith(b"lost")]
    assert cluster.nodes["c"].disk.last_index == cluster["a"].state.log.last_index


def test_39_earlier_writes_do_not_confirm_installation() -> None:
    cluster = catching_up()
    before = cluster["c"].state.log.stable
    node = until_installed(cluster)
    log = node.core.state.log
    assert log.stable == before
    assert log.last_index == node.core.state.commit == cluster["a"].state.log.base
    (receipt, write), *rest = node.disk.under_way
    assert write.compaction == Compaction(log.base, log.base_term, keep_rest=False)
    assert not rest
    assert not node.core.take_output().committed
    node.sync_one()
    assert log.stable == log.last_index
    assert receipt is not None


def test_21_append_aba_across_installation() -> None:
    """An entry of another history is being written when a snapshot replaces the log, and later the same index and
    term follow. The first write does not confirm the second entry."""
    cluster = Cluster("a", "b", "c")
    core = cluster["a"]
    old = Entry(Index(3), Term(1), EntryKind.COMMAND, b"old")
    before = [Entry(Index(index), Term(1), EntryKind.COMMAND) for index in (1, 2)]
    core.step(AppendEntries(B, A, Term(1), 1, Index(0), Term(0), Index(0), (*before, old)), cluster.now)
    first = core.take_output().receipt
    data = b"the state"
    metadata = SnapshotMetadata(Index(2), Term(2), core.state.membership_at(Index(0)), len(data), crc32(data))
    core.step(SnapshotChunk(C, A, Term(2), 1, metadata, 0, data), cluster.now)
    second = core.take_output()
    new = Entry(Index(3), Term(2), EntryKind.COMMAND, b"new")
    core.step(AppendEntries(C, A, Term(2), 1, Index(2), Term(2), Index(2), (new,)), cluster.now)
    third = core.take_output()
    assert first is not None
    assert second.receipt is not None
    assert third.receipt is not None
    core.persisted(first, cluster.now)
    assert core.state.log.stable == 0
    assert not [m for m in core.take_output().messages if m.term == 2]
    core.persisted(second.receipt, cluster.now)
    assert core.state.log.stable == 2
    output = core.take_output()
    assert output.install_snapshot == metadata
    (answer,) = output.messages
    assert isinstance(answer, SnapshotResponse)
    assert answer.installed
    core.persisted(third.receipt, cluster.now)
    assert core.state.log.stable == 3


def test_39_later_entries_wait_for_snapshot_state() -> None:
    cluster = catching_up()
    node = until_installed(cluster)
    index = node.core.state.log.base
    entry = Entry(Index(index + 1), Term(1), EntryKind.COMMAND, b"next")
    append = AppendEntries(A, C, Term(1), 1, index, Term(1), Index(index + 1), (entry,))
    node.core.step(append, cluster.now)
    output = node.core.take_output()
    assert (output.install_snapshot, output.committed) == (None, ())
    for receipt in (node.disk.sync()[0], output.receipt):
        assert receipt is not None
        node.core.persisted(receipt, cluster.now)
    output = node.core.take_output()
    assert output.install_snapshot is not None
    assert (output.install_snapshot.index, output.committed) == (index, ())
    assert not node.core.take_output().committed
    node.core.applied(index)
    assert node.core.take_output().committed == (entry,)


def test_39_corrupted_snapshot_is_requested_again() -> None:
    cluster = catching_up()
    chunk = until_chunk(cluster)
    damaged = SnapshotChunk(
        chunk.source,
        chunk.destination,
        chunk.term,
        chunk.round,
        chunk.metadata,
        0,
        bytes(100),
        chunk.cancelled_transfer,
    )
    cluster.deliver([damaged])
    cluster.advance(1000)
    assert cluster["c"].state.ignored_messages["snapshot-corrupted"] == 1
    assert cluster.nodes["c"].installed == 1
    assert same_everywhere(cluster)


# --------------------------------------------------------------------------------------------------- outdated snapshots


def test_40_stale_snapshot() -> None:
    """A snapshot of already applied entries arrives late. It changes nothing, and is answered as installed."""
    cluster = catching_up()
    late = until_chunk(cluster)
    cluster.deliver([late])
    cluster.advance(500)
    propose(cluster, "a", 5, "after")
    node = cluster.nodes["c"]
    before = node.core.state.commit, node.core.state.log.last_index, node.core.state.log.base, list(node.applied)
    cluster.take()
    cluster.deliver([late])
    (answer,) = answers(cluster)
    assert (answer.installed, answer.index) == (True, late.metadata.index)
    assert (node.core.state.commit, node.core.state.log.last_index, node.core.state.log.base, node.applied) == before
    assert node.installed == 1


def test_40_snapshot_never_replaces_committed_entries() -> None:
    cluster = led_by("a")
    propose(cluster, "a", 5)
    metadata = SnapshotMetadata(Index(3), Term(2), cluster["a"].state.membership_at(Index(0)), 4, crc32(b"lies"))
    before = list(cluster.nodes["c"].applied)
    cluster.deliver([SnapshotChunk(B, C, Term(2), 1, metadata, 0, b"lies")])
    assert cluster.nodes["c"].installed == 0
    assert cluster.nodes["c"].applied == before


def test_40_matching_log_only_advances_commit() -> None:
    cluster = catching_up()
    chunk = until_chunk(cluster)
    node = cluster.nodes["c"]
    cluster.deliver([append_of_the_rest(cluster), chunk])
    assert node.core.state.commit == chunk.metadata.index
    assert node.core.state.log.base == 0
    (answer,) = answers(cluster)
    assert answer.installed
    assert node.installed == 0
    assert node.applied == cluster.nodes["a"].applied[: chunk.metadata.index]


def test_40_installed_response_waits_for_disk() -> None:
    cluster = catching_up()
    chunk = until_chunk(cluster)
    node = cluster.nodes["c"]
    node.slow_disk = True
    cluster.deliver([append_of_the_rest(cluster), chunk])
    assert not cluster.take(lambda m: isinstance(m, SnapshotResponse))
    node.slow_disk = False
    assert [answer.installed for answer in answers(cluster)] == [True]


def test_40_transfer_ends_when_peer_has_entries() -> None:
    """The round's empty append ends where the snapshot does."""
    cluster = catching_up()
    until_chunk(cluster)
    index = cluster["a"].state.log.base
    cluster["a"].step(AppendResponse(C, A, Term(1), 1, True, index, Index(0), Term(0), 200.0), cluster.now)
    assert pace(cluster, "a", "c") is ReplicationMode.REPLICATE
    assert not cluster["a"].is_sending_snapshot(cluster.now)


def test_40_earlier_snapshot_does_not_replace_later_one() -> None:
    cluster = catching_up()
    early = until_chunk(cluster)
    metadata = early.metadata
    later = SnapshotMetadata(
        Index(metadata.index + 5), metadata.term, metadata.membership, metadata.size + 100, metadata.checksum
    )
    begin = SnapshotChunk(A, C, Term(1), early.round, later, 0, bytes(100))
    cluster.deliver([begin])
    cluster.nodes["c"].sync()
    cluster.deliver([early])
    assert cluster["c"].state.ignored_messages["late-snapshot-chunk"] == 1
    assert cluster["c"].state.incoming_snapshot is not None
    assert cluster["c"].state.incoming_snapshot.metadata == later


def test_40_lower_acknowledgement_does_not_end_transfer() -> None:
    cluster = catching_up()
    chunk = until_chunk(cluster)
    short = Index(chunk.metadata.index - 1)
    cluster["a"].step(AppendResponse(C, A, Term(1), 1, True, short, Index(0), Term(0), 200.0), cluster.now)
    assert pace(cluster, "a", "c") is ReplicationMode.SNAPSHOT


def test_40_late_loaded_chunk_is_not_sent() -> None:
    cluster = catching_up()
    chunk = until_chunk(cluster)
    cluster.nodes["a"].slow_disk = True
    cluster.deliver([chunk])
    cluster.deliver(answers(cluster))
    assert cluster.nodes["a"].loads == [LoadChunk(C, chunk.metadata.index, 100, 100)]
    cluster["a"].snapshot_chunk_loaded(LoadChunk(C, chunk.metadata.index, 0, 100), chunk.data, cluster.now)
    cluster["a"].snapshot_chunk_loaded(LoadChunk(B, chunk.metadata.index, 0, 100), chunk.data, cluster.now)
    cluster["a"].snapshot_chunk_loaded(
        LoadChunk(MemberId("gone"), chunk.metadata.index, 0, 100), chunk.data, cluster.now
    )
    cluster.nodes["a"].collect()
    assert not cluster.take(is_chunk)


def test_39_snapshot_contains_membership() -> None:
    cluster = led_by("a", SMALL)
    cluster.isolate("c")
    cluster.change("a", AddLearner(cluster.add("d").member))
    propose(cluster, "a", 20)
    metadata = cluster.snapshot("a")
    assert metadata.membership == cluster["a"].state.configuration.membership
    cluster.heal()
    cluster.advance(500)
    assert cluster.nodes["c"].installed == 1
    assert cluster["c"].state.configuration.membership == metadata.membership
    assert "d" in cluster["c"].state.peers


def test_40_late_chunk_does_not_end_transfer() -> None:
    cluster = catching_up()
    chunk = until_chunk(cluster)
    metadata = chunk.metadata
    cluster.deliver([chunk])
    cluster.nodes["c"].sync()
    same = SnapshotChunk(B, C, Term(2), 1, metadata, 0, chunk.data)
    earlier = SnapshotMetadata(
        Index(metadata.index - 5), metadata.term, metadata.membership, metadata.size, metadata.checksum
    )
    cluster.deliver([same, SnapshotChunk(B, C, Term(2), 1, earlier, 0, chunk.data)])
    receiving = cluster["c"].state.incoming_snapshot
    assert receiving is not None
    assert (receiving.metadata, receiving.size) == (metadata, 100)


def test_40_overtaken_snapshot_is_abandoned() -> None:
    cluster = catching_up()
    cluster.deliver([until_chunk(cluster)])
    node = cluster.nodes["c"]
    assert node.core.is_receiving_snapshot
    cluster.deliver([append_of_the_rest(cluster, commit=cluster["a"].state.applied)])
    assert not node.core.is_receiving_snapshot


def test_40_latest_saved_snapshot_counts() -> None:
    cluster = lagging()
    latest = cluster["a"].state.snapshot
    assert latest is not None
    earlier = SnapshotMetadata(Index(latest.index - 5), latest.term, latest.membership, 9, 9)
    cluster["a"].snapshot_saved(earlier)
    assert cluster["a"].state.snapshot == latest


def test_40_appends_below_base_are_acknowledged() -> None:
    """A leader that does not know this member's progress sends committed entries that it already has."""
    cluster = catching_up()
    cluster.advance(500)
    node = cluster.nodes["c"]
    before = node.core.state.log.last_index, node.core.state.log.base
    entries = cluster.nodes["a"].applied[2:5]
    cluster.take()
    cluster.deliver([AppendEntries(A, C, Term(1), 1, Index(2), Term(1), Index(5), tuple(entries))])
    (answer,) = cluster.take(lambda m: isinstance(m, AppendResponse))
    assert isinstance(answer, AppendResponse)
    assert (answer.success, answer.index) == (True, 5)
    assert (node.core.state.log.last_index, node.core.state.log.base) == before


def test_40_chunk_before_previous_write_is_ignored() -> None:
    cluster = catching_up()
    chunk = until_chunk(cluster)
    node = cluster.nodes["c"]
    more = SnapshotChunk(A, C, Term(1), chunk.round, chunk.metadata, 100, bytes(100))
    node.core.step(chunk, cluster.now)
    node.core.step(more, cluster.now)
    assert node.core.state.ignored_messages["snapshot-chunk-too-early"] == 1
    (answer,) = answers(cluster)
    assert answer.offset == 100


# --------------------------------------------------------------------------------------------------------------- bounds


def test_41_bounded_log() -> None:
    """A snapshot allows compaction, except for a few entries kept for slow peers."""
    cluster = led_by("a", RaftConfig(entries_kept_behind_snapshot=10))
    propose(cluster, "a", 40)
    metadata = cluster.snapshot("a")
    assert cluster["a"].state.log.base == metadata.index - 10
    assert cluster.nodes["a"].disk.entries[0].index == metadata.index - 9
    propose(cluster, "a", 5)
    assert same_everywhere(cluster)
    assert cluster.snapshot("a").index == metadata.index + 5
    assert cluster["a"].state.log.base == metadata.index - 5


def test_41_large_entries_are_not_kept_for_slow_peers() -> None:
    """Only those in memory are. A thousand entries of a megabyte would fill the volume."""
    cluster = led_by("a", RaftConfig(entries_kept_behind_snapshot=1000, cached_log_bytes=10_000))
    for number in range(50):
        cluster.propose("a", b"%d" % number + bytes(1000))
    cluster.advance(500)
    metadata = cluster.snapshot("a")
    assert metadata.index - 15 < cluster["a"].state.log.base < metadata.index


def test_41_compaction_takes_several_writes() -> None:
    cluster = Cluster("a", settings=SMALL)
    cluster.elect("a")
    cluster["a"].propose([b""] * (2 * COMPACTION_STEP), cluster.now)
    cluster.settle()
    cluster.nodes["a"].take_snapshot()
    while cluster.nodes["a"].disk.under_way:
        cluster.nodes["a"].sync_one()
    bases = []
    while (base := cluster["a"].state.log.base) < cluster["a"].state.log.last_index:
        cluster.nodes["a"].collect()
        cluster.nodes["a"].sync_one()
        bases.append(cluster["a"].state.log.base - base)
    assert bases == [COMPACTION_STEP, COMPACTION_STEP, 1]


def test_41_unsynced_entries_are_not_compacted() -> None:
    """The others have committed it, and this leader has saved a snapshot, but its own log is not synced."""
    cluster = led_by("a", SMALL)
    propose(cluster, "a", 5)
    stable = cluster["a"].state.log.stable
    cluster.nodes["a"].slow_disk = True
    propose(cluster, "a", 5)
    metadata = SnapshotMetadata(cluster["a"].state.applied, Term(1), cluster["a"].state.membership_at(Index(0)), 9, 9)
    assert metadata.index > stable
    cluster["a"].snapshot_saved(metadata)
    write = cluster["a"].take_output().write
    assert write is None or write.compaction is None
    cluster["a"].state.log.persisted(cluster.nodes["a"].disk.under_way[-1][0])
    write = cluster["a"].take_output().write
    assert write is not None
    assert write.compaction == Compaction(metadata.index, Term(1), keep_rest=True)


def test_41_base_moves_after_compaction_is_written() -> None:
    cluster = led_by("a", SMALL)
    propose(cluster, "a", 5)
    cluster.nodes["a"].take_snapshot()
    cluster.nodes["a"].sync()
    cluster.nodes["a"].slow_disk = True
    cluster.nodes["a"].collect()
    assert cluster["a"].state.log.base == 0
    cluster.propose("a", b"beside it")
    cluster.nodes["a"].sync()
    assert cluster["a"].state.log.base > 0
    assert cluster.nodes["a"].disk.base == cluster["a"].state.log.base


def test_compaction_in_progress_is_not_written_again() -> None:
    cluster = led_by("a", SMALL)
    node = cluster.nodes["a"]
    node.take_snapshot()
    node.sync()
    assert [write.compaction is not None for _, write in node.disk.under_way] == [True]
    assert node.core.take_output().write is None


def test_compaction_that_a_crash_interrupted_continues_after_the_restart() -> None:
    """A full volume may have no room for another snapshot."""
    cluster = led_by("a", SMALL)
    node = cluster.nodes["b"]
    node.take_snapshot()
    node.sync()
    node.crash()
    assert node.disk.base == 0
    node.start()
    cluster.settle()
    assert node.disk.base == 1


def test_41_inflight_bytes_are_bounded() -> None:
    cluster = led_by("a", RaftConfig(max_inflight_bytes=1000, max_append_bytes=400))
    for _ in range(50):
        cluster.propose("a", bytes(100))
    sent = [m for m in cluster.take(lambda m: m.destination == "b") if isinstance(m, AppendEntries)]
    size = sum(len(entry.command) + ENTRY_OVERHEAD_BYTES for append in sent for entry in append.entries)
    assert 1000 - 100 - ENTRY_OVERHEAD_BYTES < size <= 1000 + 100 + ENTRY_OVERHEAD_BYTES
    cluster.advance(500)
    assert cluster["b"].state.commit == cluster["a"].state.log.last_index


def test_burst_delays_heartbeats_by_less_than_an_election_timeout_at_100_mbit() -> None:
    bytes_per_ms = 12_500
    config = RaftConfig()
    cluster = led_by("a", config)
    for _ in range(40):
        cluster.propose("a", bytes(100_000))
    sent = [m for m in cluster.take(lambda m: m.source == "a") if isinstance(m, AppendEntries)]
    size = sum(len(entry.command) for append in sent for entry in append.entries)
    assert 0 < size / bytes_per_ms < config.minimum_election_timeout


def after_burst_on_slow_disks(election_timeout: float, names: str = "abc") -> Cluster:
    config = RaftConfig(minimum_election_timeout=election_timeout, maximum_election_timeout=2 * election_timeout)
    cluster = Cluster(*names, settings=config)
    cluster.elect("a")
    cluster.advance(100)
    for node in cluster.nodes.values():
        node.slow_disk = node.name != "a"
    for _ in range(60):
        cluster.propose("a", bytes(100_000))
    return cluster


@pytest.mark.parametrize(("election_timeout", "entries"), [(400, 6), (1000, 42)])
def test_slow_disk_gets_4_mib_for_one_sync_with_a_long_election_timeout(election_timeout: float, entries: int) -> None:
    cluster = after_burst_on_slow_disks(election_timeout)
    cluster.advance(2000)
    log = cluster["b"].state.log
    assert log.last_index - log.stable == entries
    cluster.nodes["b"].slow_disk = False
    cluster.advance(200)
    assert len(cluster.nodes["b"].commands) == 60


def test_window_does_not_grow_with_five_members() -> None:
    cluster = after_burst_on_slow_disks(1000, "abcde")
    cluster.advance(2000)
    log = cluster["b"].state.log
    assert log.last_index - log.stable == 6


def test_long_election_timeout_puts_no_more_bytes_on_the_link_at_once() -> None:
    cluster = after_burst_on_slow_disks(1000)
    link: list[Message] = []
    for _ in range(100):
        link += cluster.take(lambda m: m.destination == "b")
        assert sum(len(m.entries) for m in link if isinstance(m, AppendEntries)) <= 6
        if link:
            cluster.deliver([link.pop(0)])
        cluster.now += 30
        cluster["a"].tick(cluster.now)
        cluster.settle_without(lambda m: m.destination == "b")
    assert cluster["b"].state.log.last_index > 40


def test_41_applied_entries_are_evicted_under_load() -> None:
    core = Cluster("a", settings=RaftConfig(cached_log_bytes=0)).elect("a")
    at_once = []
    for _ in range(5):
        core.propose([b"x"] * 5 * MAX_APPLY_BATCH, 0)
        receipt = core.take_output().receipt
        assert receipt is not None
        core.persisted(receipt, 0)
        while committed := core.take_output().committed:
            at_once.append(len(committed))
            core.applied(committed[-1].index)
    assert max(at_once) == MAX_APPLY_BATCH
    assert core.state.applied == core.state.log.last_index
    assert core.state.log.last_index - core.state.log.first_cached < 10 * MAX_APPLY_BATCH


def test_41_long_log_is_sent_within_inflight_limit() -> None:
    cluster = led_by("a", RaftConfig(max_inflight_bytes=1000, max_append_bytes=900))
    cluster.propose("a", *[bytes(100)] * 50)
    sent = [m for m in cluster.take(lambda m: m.destination == "b") if isinstance(m, AppendEntries)]
    assert [len(append.entries) for append in sent] == [7, 1, 1]


def test_41_oversized_command_is_sent_alone() -> None:
    cluster = led_by("a", RaftConfig(max_inflight_bytes=10, max_append_bytes=10, cached_log_bytes=10))
    propose(cluster, "a", 3, "x" * 100)
    assert same_everywhere(cluster)
    assert len(cluster.nodes["b"].commands) == 3


# ------------------------------------------------------------------------------------------------ entries on the volume


def test_evicted_entries_are_loaded_for_peer() -> None:
    cluster = without_c(ON_VOLUME)
    assert cluster["a"].state.log.first_cached > cluster["c"].state.log.last_index + 1
    cluster.heal()
    cluster.advance(500)
    assert same_everywhere(cluster)
    assert cluster.nodes["c"].installed == 0


def test_peers_share_one_load() -> None:
    cluster = Cluster("a", "b", "c", "d", "e", settings=ON_VOLUME)
    cluster.elect("a")
    cluster.advance(100)
    cluster.isolate("d")
    cluster.isolate("e")
    propose(cluster, "a", 60)
    cluster.nodes["a"].slow_disk = True
    cluster.heal()
    cluster.advance(200)
    assert len(cluster.nodes["a"].loads) == 1
    cluster.nodes["a"].slow_disk = False
    cluster.advance(500)
    assert same_everywhere(cluster)


def with_load_under_way(settings: RaftConfig = ON_VOLUME) -> tuple[Cluster, LoadEntries]:
    """The leader a has requested entries for c from storage, without an answer yet."""
    cluster = without_c(settings)
    cluster.heal()
    node = cluster.nodes["a"]
    while not node.loads:
        cluster.now += 5
        node.core.tick(cluster.now)
        node.collect()
        cluster.deliver()
        for other in "bc":
            cluster.nodes[other].sync()
    (loads,), node.loads = node.loads, []
    assert isinstance(loads, LoadEntries)
    return cluster, loads


def test_one_load_per_peer() -> None:
    cluster, loads = with_load_under_way()
    oldest = cluster["a"].state.log.first_cached
    propose(cluster, "a", 5)
    assert cluster["a"].state.log.first_cached > oldest
    leader = cluster["a"].state.role
    assert isinstance(leader, Leader)
    assert leader.progress[C].load == loads
    entries = cluster.nodes["a"].disk.load(loads.first, loads.last, loads.max_bytes)
    cluster["a"].entries_loaded(loads, entries, cluster.now)
    cluster.advance(500)
    assert same_everywhere(cluster)


def test_outdated_load_is_not_sent() -> None:
    cluster, loads = with_load_under_way()
    entries = cluster.nodes["a"].disk.load(loads.first, loads.last, loads.max_bytes)
    held = Index(loads.first + 2)
    cluster["a"].step(AppendResponse(C, A, Term(1), 1, True, held, Index(0), Term(0), 200.0), cluster.now)
    cluster["a"].entries_loaded(loads, entries, cluster.now)
    cluster.nodes["a"].collect()
    assert not cluster.take(lambda m: isinstance(m, AppendEntries) and len(m.entries) > 0)
    assert cluster.nodes["a"].loads == [LoadEntries(Index(held + 1), loads.last, 200)]


def test_compaction_during_load_sends_snapshot() -> None:
    cluster, loads = with_load_under_way(SMALL)
    node = cluster.nodes["a"]
    held = node.disk.load(loads.first, loads.last, loads.max_bytes)
    cluster.snapshot("a")
    assert node.core.state.log.base >= loads.first
    node.core.entries_loaded(loads, held, cluster.now)
    node.collect()
    assert not cluster.take(lambda m: m.destination == "c" and isinstance(m, AppendEntries) and len(m.entries) > 0)
    cluster.advance(500)
    assert same_everywhere(cluster)
    assert cluster.nodes["c"].installed == 1


def test_loaded_entries_are_not_sent_if_only_the_first_was_compacted() -> None:
    """The term of the entry before them is no longer known."""
    cluster, loads = with_load_under_way(SMALL)
    node = cluster.nodes["a"]
    held = node.disk.load(loads.first, loads.last, loads.max_bytes)
    applied, node.applied = node.applied, node.applied[: loads.first]
    node.take_snapshot()
    node.applied = applied
    cluster.settle()
    assert node.core.state.log.base == loads.first
    node.core.entries_loaded(loads, held, cluster.now)
    assert not node.core.take_output().messages


def test_empty_load_is_repeated_with_next_round() -> None:
    cluster, loads = with_load_under_way()
    node = cluster.nodes["a"]
    node.core.entries_loaded(loads, (), cluster.now)
    node.collect()
    assert not node.loads
    cluster.advance(500)
    assert same_everywhere(cluster)


def test_deposed_leader_drops_loaded_entries() -> None:
    cluster, loads = with_load_under_way()
    node = cluster.nodes["a"]
    node.core.observe_term(Term(9), cluster.now)
    node.core.take_output()
    node.core.entries_loaded(loads, node.disk.load(loads.first, loads.last, 1 << 20), cluster.now)
    assert not [m for m in node.core.take_output().messages if isinstance(m, AppendEntries)]


def test_overwritten_loaded_entries_are_not_sent() -> None:
    """After a restart, uncommitted entries are only on the volume. A leader requests some, is deposed, has them
    replaced, and leads again. Then the first answer arrives."""
    cluster = Cluster("a", "b", "c", settings=RaftConfig(cached_log_bytes=0))
    for name, term in (("a", 1), ("b", 1), ("c", 1)):
        node = cluster.nodes[name]
        node.crash()
        count = 8 if name == "a" else 1
        node.disk.entries = [Entry(Index(i), Term(term), EntryKind.COMMAND, b"old%d" % i) for i in range(1, count + 1)]
        node.start()
    core = cluster["a"].state
    assert core.log.first_cached == 8
    old = cluster.nodes["a"].disk.load(Index(2), Index(7), 1 << 20)
    core.replace_entries((Entry(Index(2), Term(2), EntryKind.COMMAND, b"new"),))
    loads = LoadEntries(Index(2), Index(7), 1 << 20)
    assert core.entries_loaded(loads, old) == ()
    assert core.log.first_cached == 2


def test_only_committed_loaded_entries_are_applied() -> None:
    """After a restart, a leader loads entries for a peer that it has not applied or committed itself. Then another
    leader replaces most of them."""
    cluster = Cluster("a", "b", "c", settings=RaftConfig(cached_log_bytes=0))
    node = cluster.nodes["a"]
    node.crash()
    old = [Entry(Index(i), Term(1), EntryKind.COMMAND, b"old%d" % i) for i in range(1, 9)]
    node.disk.entries = list(old)
    node.start()
    node.core.entries_loaded(LoadEntries(Index(1), Index(7), 1 << 20), tuple(old[:7]), cluster.now)
    new = Entry(Index(2), Term(2), EntryKind.COMMAND, b"new")
    cluster.deliver([AppendEntries(B, A, Term(2), 1, Index(1), Term(1), Index(2), (new,))])
    cluster.settle()
    assert node.applied == [old[0], new]


def test_committed_entries_are_loaded_after_restart() -> None:
    cluster = led_by("a", RaftConfig(cached_log_bytes=0, max_append_bytes=100))
    propose(cluster, "a", 30)
    applied = list(cluster.nodes["a"].applied)
    for node in cluster.nodes.values():
        node.crash()
    for node in cluster.nodes.values():
        node.start()
        assert node.core.state.log.first_cached == node.core.state.log.last_index
    cluster.elect("b")
    cluster.advance(100)
    for node in cluster.nodes.values():
        assert node.applied[: len(applied)] == applied
    assert same_everywhere(cluster)


def test_entries_in_memory_are_not_loaded_for_the_state_machine() -> None:
    """Storage may not have them yet."""
    cluster = led_by("a", ON_VOLUME)
    propose(cluster, "a", 3)
    node = cluster.nodes["c"]
    node.crash()
    node.start()
    new = Entry(Index(5), Term(1), EntryKind.COMMAND, b"new")
    cluster.deliver([AppendEntries(A, C, Term(1), 1, Index(4), Term(1), Index(5), (new,))])
    (load,) = node.loads
    assert isinstance(load, LoadEntries)
    assert (load.first, load.last) == (1, 3)


def test_log_that_starts_after_its_snapshot_is_rejected(snapshot: Callable[..., None]) -> None:
    cluster = lagging()
    node = cluster.nodes["a"]
    node.crash()
    node.disk.snapshot = None
    with pytest.raises(ValueError) as raised:  # noqa: PT011
        node.start()
    snapshot(str(raised.value))


def test_transfer_in_progress_is_reported() -> None:
    cluster = lagging(RaftConfig(entries_kept_behind_snapshot=0, cached_log_bytes=0, max_chunk_bytes=20))
    assert not cluster["a"].is_sending_snapshot(cluster.now)
    cluster.heal()
    cluster.deliver([until_chunk(cluster)])
    cluster.nodes["c"].collect()
    assert cluster["a"].is_sending_snapshot(cluster.now)
    assert cluster["c"].is_receiving_snapshot
    assert not cluster["c"].is_sending_snapshot(cluster.now)
    for _ in range(8):
        for _ in range(4):
            tick(cluster, 0.05 * cluster.settings.maximum_election_timeout)
            cluster.settle_without(is_about_snapshots)
        cluster.deliver(answers(cluster))
        assert cluster["a"].is_sending_snapshot(cluster.now)
        cluster.deliver([until_chunk(cluster)])
    cluster.isolate("c")
    cluster.advance(2 * cluster.settings.maximum_election_timeout)
    assert not cluster["a"].is_sending_snapshot(cluster.now)
    cluster.heal()
    cluster.advance(1000)
    assert not cluster["c"].is_receiving_snapshot
    assert same_everywhere(cluster)


def test_leader_ignores_chunks_of_own_term() -> None:
    cluster = lagging()
    metadata = cluster["a"].state.snapshot
    assert metadata is not None
    cluster["a"].step(SnapshotChunk(B, A, Term(1), 1, metadata, 0, bytes(metadata.size)), cluster.now)
    assert cluster["a"].state.ignored_messages["invalid-message"] == 1
    assert cluster["a"].state.leadership.established


def test_invalid_and_late_snapshot_responses_are_ignored() -> None:
    cluster = catching_up()
    chunk = until_chunk(cluster)
    index, last = chunk.metadata.index, cluster["a"].state.log.last_index
    core = cluster["a"]
    core.step(SnapshotResponse(C, A, Term(1), 10**6, index, 100, False, 200.0), cluster.now)
    core.step(SnapshotResponse(C, A, Term(1), 1, Index(last + 1), 100, True, 200.0), cluster.now)
    core.step(SnapshotResponse(C, A, Term(1), 1, index, chunk.metadata.size, False, 200.0), cluster.now)
    assert core.state.ignored_messages["invalid-message"] == 3
    core.step(SnapshotResponse(C, A, Term(1), 1, Index(index - 1), 100, False, 200.0), cluster.now)
    core.step(SnapshotResponse(C, A, Term(1), 1, index, 0, False, 200.0), cluster.now)
    core.step(SnapshotResponse(B, A, Term(1), 1, index, 100, False, 200.0), cluster.now)
    assert core.state.ignored_messages["late-snapshot-response"] == 3
    assert pace(cluster, "a", "c") is ReplicationMode.SNAPSHOT
    core.step(SnapshotResponse(C, A, Term(9), 1, index, 0, False, 200.0), cluster.now)
    assert core.state.leadership.term == 9
    core.step(SnapshotResponse(C, A, Term(1), 1, index, 100, False, 200.0), cluster.now)
    assert core.state.ignored_messages["late-snapshot-response"] == 4
    core.snapshot_chunk_loaded(LoadChunk(C, index, 0, 100), b"late", cluster.now)
    assert not [m for m in core.take_output().messages if is_chunk(m)]


def test_empty_snapshot_is_transferred() -> None:
    cluster = Cluster("a", "b", "c")
    metadata = SnapshotMetadata(Index(5), Term(1), cluster["a"].state.configuration.membership, 0, 0)
    cluster["a"].step(SnapshotChunk(B, A, Term(1), 1, metadata, 0, b""), cluster.now)
    write = cluster["a"].take_output().write
    assert write is not None
    assert write.finalized_snapshot == metadata


def test_replaced_snapshot_restarts_transfer() -> None:
    cluster = Cluster("a", "b", "c", settings=RaftConfig(entries_kept_behind_snapshot=0))
    leader = cluster.elect("a")
    cluster.isolate("c")
    cluster.propose("a", b"one")
    cluster.advance(100)
    first = cluster.snapshot("a")
    cluster.propose("a", b"two")
    cluster.advance(100)
    cluster.nodes["a"].slow_disk = True  # it completes no reads meanwhile
    cluster.heal()
    while not (loads := cluster.nodes["a"].loads):
        cluster.advance(10)
    assert isinstance(loads[0], LoadChunk)
    assert loads[0].index == first.index
    later = replace(first, index=leader.state.commit)
    leader.snapshot_saved(later)
    leader.snapshot_chunk_loaded(loads[0], None, cluster.now)
    (again,) = leader.take_output().loads
    assert again == LoadChunk(C, later.index, 0, RaftConfig().max_chunk_bytes)
