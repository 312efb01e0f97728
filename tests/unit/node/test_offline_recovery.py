"""Recovery of a volume and restore of a backup: each creates a cluster with a single member, or changes nothing."""

import asyncio
import tracemalloc
from collections.abc import Callable
from pathlib import Path

import pytest

from raftq_k8s import Raftq, RaftqOptions
from raftq_k8s.node.offline_recovery import BackupHeader, BackupVerifier, read_backup, recover, start_from_backup
from raftq_k8s.node.snapshots import SnapshotBounds
from raftq_k8s.raft.bootstrap import INDEX_MARGIN, TERM_MARGIN, VolumeNotRecoverable
from raftq_k8s.raft.types import ClusterId, Index, MemberId, Term
from raftq_k8s.release import release
from raftq_k8s.state.commands import ApplicationStarting, Applied, PauseCluster, PutKey, ReplaceDocument, encode
from raftq_k8s.state.document import HistoryCompacted
from raftq_k8s.state.machine import UNKNOWN_HOLDER, ApplicationHolder, SnapshotDamaged, StateMachine
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import MemoryVolume, Volume
from tests.support.fake_time import clock
from tests.support.waiting import until

pytestmark = pytest.mark.slow

OLD, NEW = ClusterId("old"), ClusterId("new")
ME = MemberId("a")
OFTEN = SnapshotBounds(after_bytes=1, after_entries=20, chunk_bytes=64)


async def started(volume: Volume, **options: bool) -> Raftq:
    times = {"heartbeat": 5, "minimum_election_time": 20, "maximum_election_time": 40}
    raft = Raftq(RaftqOptions(**times, **options), volume=volume, clock=clock, snapshots=OFTEN)
    await raft.dispatch("serviceStarted", {"node": {"id": ME, "time": 1}})
    await until(lambda: raft.leadership().established)
    return raft


async def written(volume: Volume, keys: int) -> tuple[ClusterId, int, int]:
    """Run a leader on the volume. Returns the cluster's id, the last revision and the term."""
    raft = await started(volume, bootstrap=True)
    revision = 0
    for number in range(keys):
        result = await raft.submit(PutKey(f"k{number % 50}", b"%d" % number), 5)
        assert isinstance(result, Applied)
        revision = result.revision
    cluster, term = raft.status().cluster, raft.leadership().term
    await raft.destroy()
    assert cluster is not None
    return cluster, revision, term


@pytest.fixture(params=["memory", "sqlite"])
def reopened(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[], Volume]:
    """The same volume, as another process opens it."""
    memory = MemoryVolume(ME)
    return (lambda: memory) if request.param == "memory" else (lambda: SqliteVolume(tmp_path, ME))


async def recovered(volume: Volume, old: ClusterId, new: ClusterId) -> object:
    return await asyncio.to_thread(recover, volume, old, new)


@pytest.mark.parametrize("keys", [3, 130])
async def test_survivor_continues_above_every_term_and_revision(reopened: Callable[[], Volume], keys: int) -> None:
    old, revision, term = await written(reopened(), keys)
    await recovered(reopened(), old, NEW)
    raft = await started(reopened())
    assert (raft.status().cluster, raft.status().voters) == (NEW, (ME,))
    assert raft.leadership().term > term + TERM_MARGIN
    assert raft.get_data() == {f"k{n % 50}": n for n in range(keys)}
    result = await raft.submit(PutKey("k0", b"0"), 5)
    assert isinstance(result, Applied)
    assert result.revision > revision + INDEX_MARGIN
    await raft.destroy()


async def test_watch_of_the_old_cluster_cannot_resume_after_a_recovery(reopened: Callable[[], Volume]) -> None:
    old, revision, _ = await written(reopened(), 3)
    await recovered(reopened(), old, NEW)
    raft = await started(reopened())
    with pytest.raises(HistoryCompacted):
        raft.state.changes.since(Index(revision + 1))  # a write that only the lost members had
    assert raft.state.changes.since(raft.state.document.revision) == ()
    await raft.destroy()


async def test_volume_of_another_cluster_is_unchanged(
    reopened: Callable[[], Volume], snapshot: Callable[..., None]
) -> None:
    old, _, term = await written(reopened(), 3)
    with pytest.raises(VolumeNotRecoverable) as raised:
        await recovered(reopened(), ClusterId("other"), NEW)
    snapshot(str(raised.value), {old: "OLD"})
    raft = await started(reopened())
    assert (raft.status().cluster, raft.leadership().term) == (old, term + 1)
    await raft.destroy()


def backup(heading: BackupHeader, document: bytes) -> bytes:
    state = StateMachine()
    state.apply(heading.index, encode(ReplaceDocument(document)))
    return heading.encode() + b"".join(state.freeze().chunks(100))


HEADING = BackupHeader(OLD, Index(70), Term(5))


async def test_backup_starts_a_cluster_above_its_term_and_index(reopened: Callable[[], Volume], tmp_path: Path) -> None:
    file = tmp_path / "saved"
    file.write_bytes(backup(HEADING, b'{"colour":"blue"}'))
    heading, state = read_backup(file)
    assert heading == HEADING
    await asyncio.to_thread(start_from_backup, reopened(), heading, state, NEW)
    raft = await started(reopened())
    assert (raft.status().cluster, raft.get_data()) == (NEW, {"colour": "blue"})
    assert raft.leadership().term > HEADING.term + TERM_MARGIN
    assert raft.state.document.get("colour") == (b'"blue"', 70)
    await raft.destroy()


async def test_backup_with_a_key_above_the_limit_is_restored(reopened: Callable[[], Volume], tmp_path: Path) -> None:
    file = tmp_path / "saved"
    file.write_bytes(backup(HEADING, b'{"%s":1}' % (b"k" * 5120)))
    await asyncio.to_thread(start_from_backup, reopened(), *read_backup(file), NEW)
    raft = await started(reopened())
    await raft.dispatch("replicateData", raft.get_data() | {"colour": "blue"})
    assert raft.get_data() == {"k" * 5120: 1, "colour": "blue"}
    await raft.destroy()


def paused_state() -> StateMachine:
    state = StateMachine()
    state.apply(Index(69), encode(PauseCluster("before the maintenance")))
    state.apply(Index(70), encode(ApplicationStarting(5, "a-0@boot", 9000)))
    return state


async def test_restored_cluster_is_not_paused_and_has_forgotten_who_runs_the_application(
    reopened: Callable[[], Volume],
) -> None:
    await asyncio.to_thread(start_from_backup, reopened(), HEADING, paused_state(), NEW)
    raft = await started(reopened())
    assert raft.state.paused is None
    assert raft.state.application == ApplicationHolder(5, UNKNOWN_HOLDER, 9000)
    await raft.destroy()


async def test_recovered_cluster_is_not_paused(reopened: Callable[[], Volume]) -> None:
    raft = await started(reopened(), bootstrap=True)
    await raft.submit(PauseCluster("new disks"), 5)
    old = raft.status().cluster
    await raft.destroy()
    assert old is not None
    await recovered(reopened(), old, NEW)
    raft = await started(reopened())
    assert raft.state.paused is None
    assert raft.state.application == ApplicationHolder(0, UNKNOWN_HOLDER, 0)
    await raft.destroy()


async def test_backup_is_not_restored_over_a_used_volume(
    reopened: Callable[[], Volume], snapshot: Callable[..., None]
) -> None:
    old, _, _ = await written(reopened(), 3)
    with pytest.raises(VolumeNotRecoverable) as raised:
        await asyncio.to_thread(start_from_backup, reopened(), HEADING, StateMachine(), NEW)
    snapshot(str(raised.value), {old: "OLD"})
    raft = await started(reopened())
    assert raft.status().cluster == old
    await raft.destroy()


def test_damaged_backup_is_rejected(tmp_path: Path) -> None:
    whole = backup(HEADING, b'{"colour":"blue"}')
    changed = whole.replace(b"blue", b"cyan")
    for content in (b"", whole[:10], whole[:-1], changed, b'{"colour":"blue"}', b"raftq-snapshot 1 {}\n"):
        (tmp_path / "saved").write_bytes(content)
        with pytest.raises(SnapshotDamaged):
            read_backup(tmp_path / "saved")


def verified(content: bytes, chunk_bytes: int) -> BackupHeader:
    verifier = BackupVerifier()
    for start in range(0, len(content), chunk_bytes):
        verifier.feed(content[start : start + chunk_bytes])
    return verifier.finish()


def test_verifier_accepts_a_backup_in_chunks_of_any_size() -> None:
    whole = backup(HEADING, b'{"colour":"blue"}')
    assert {verified(whole, size) for size in range(1, len(whole) + 1)} == {HEADING}


def test_verifier_rejects_every_cut_every_changed_bit_and_extra_bytes() -> None:
    whole = backup(HEADING, b'{"colour":"blue"}')
    damaged = [whole[:length] for length in range(len(whole))] + [whole + b"\0", whole + bytes(4), whole + whole]
    for position in range(len(HEADING.encode()), len(whole)):
        damaged += [whole[:position] + bytes([whole[position] ^ 1 << bit]) + whole[position + 1 :] for bit in range(8)]
    for content in damaged:
        with pytest.raises(SnapshotDamaged):
            verified(content, 7)


@pytest.mark.parametrize("start", [b"", HEADING.encode()], ids=["first-line", "frame"])
def test_verifier_does_not_hold_a_large_part_in_memory(start: bytes) -> None:
    content = start + b"x" * (4 << 20)
    tracemalloc.start()
    try:
        with pytest.raises(SnapshotDamaged):
            verified(content, 1 << 16)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "fields", [pytest.param(b'{"release":"9.0.0"}', id="named"), pytest.param(b'{"cluster":7}', id="unnamed")]
)
def test_backup_of_a_later_format_names_the_release_to_use(
    tmp_path: Path, fields: bytes, snapshot: Callable[..., None]
) -> None:
    (tmp_path / "saved").write_bytes(b"raftq-snapshot 2 " + fields + b"\nwhatever comes then")
    with pytest.raises(SnapshotDamaged) as refusal:
        read_backup(tmp_path / "saved")
    snapshot(str(refusal.value), {release(): "RELEASE"})


def test_first_line_of_a_backup_is_readable() -> None:
    line = f'raftq-snapshot 1 {{"cluster":"old","index":70,"term":5,"release":"{release()}"}}\n'
    assert HEADING.encode() == line.encode()
