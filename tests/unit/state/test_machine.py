"""Snapshots of the state, and damaged ones."""

import random
import tracemalloc
import zlib
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftq_k8s.raft.types import Index
from raftq_k8s.state.commands import (
    MAX_TRANSACTION_SIZE,
    AdvanceTime,
    ApplicationStarting,
    ApplicationStopped,
    DocumentCommand,
    DocumentResult,
    FlagCommand,
    OpenSession,
    PauseCluster,
    PutKey,
    PutKeyIf,
    Recorded,
    ReplaceDocument,
    ResumeCluster,
    RevisionMismatch,
    SessionCommand,
    TransactionApplied,
    encode,
)
from raftq_k8s.state.document import UnreadableCommand
from raftq_k8s.state.machine import UNKNOWN_HOLDER, ApplicationHolder, SnapshotDamaged, SnapshotVerifier, StateMachine
from raftq_k8s.state.sessions import KEPT_REPLIES, MAX_REPLY_BYTES, MAX_SESSION_BYTES
from tests.support.raft.document_commands import commands as document_commands

LARGEST = (1 << 63) - 1


def made_by(commands: list[DocumentCommand]) -> StateMachine:
    """Half of the commands in sessions."""
    state = StateMachine(1 << 20)
    state.apply(Index(1), encode(OpenSession()))
    state.apply(Index(2), encode(OpenSession()))
    state.apply(Index(3), encode(AdvanceTime(5)))
    for index, command in enumerate(commands, start=4):
        encoded = encode(command)
        state.apply(Index(index), encode(SessionCommand(1 + index % 4 // 2, index, encoded)) if index % 2 else encoded)
    return state


def written(state: StateMachine, max_bytes: int = 1 << 16) -> bytes:
    return b"".join(state.freeze().chunks(max_bytes))


def read(snapshot: bytes, chunk: int = 1 << 16) -> StateMachine:
    state = StateMachine(1 << 20)
    install(state, snapshot, chunk)
    return state


def install(state: StateMachine, snapshot: bytes, chunk: int) -> None:
    restoring = state.start_restore()
    for first in range(0, len(snapshot), chunk):
        restoring.feed(snapshot[first : first + chunk])
    state.install(restoring)


def small() -> StateMachine:
    return made_by([PutKey("colour", b'"red"'), PutKey("é", b"[1,2]"), PutKey("colour", b'"blue"'), PutKey("b", b"0")])


@given(document_commands, st.integers(1, 200), st.integers(1, 200))
def test_restored_state_continues_identically(sequence: list[DocumentCommand], max_bytes: int, chunk: int) -> None:
    first = made_by(sequence)
    parts = list(first.freeze().chunks(max_bytes))
    assert all(len(part) == max_bytes for part in parts[:-1])
    assert 0 < len(parts[-1]) <= max_bytes
    second = read(b"".join(parts), chunk)
    assert second.document.whole() == first.document.whole()
    assert second.document.size_bytes == first.document.size_bytes
    assert second.document.applied_index == first.document.applied_index
    assert second.sessions.log_time == first.sessions.log_time
    again = [
        encode(SessionCommand(1 + index % 4 // 2, index, encode(each))) for index, each in enumerate(sequence, start=4)
    ]
    for index, command in enumerate([*again, encode(AdvanceTime(1 << 30)), *again], start=1000):
        assert first.apply(Index(index), command) == second.apply(Index(index), command)
    assert written(first) == written(second)


@given(document_commands, st.integers(1, 200))
def test_replicas_write_identical_snapshots(sequence: list[DocumentCommand], max_bytes: int) -> None:
    assert written(made_by(sequence)) == written(made_by(sequence), max_bytes)
    assert written(read(written(made_by(sequence)))) == written(made_by(sequence))


@given(document_commands, document_commands)
def test_snapshot_does_not_change_with_state(before: list[DocumentCommand], after: list[DocumentCommand]) -> None:
    state = made_by(before)
    loads = written(state)
    parts = state.freeze().chunks(64)
    got = next(parts)
    for index, command in enumerate([*map(encode, after), encode(AdvanceTime(1 << 30))], start=1000):
        state.apply(Index(index), command)
    assert got + b"".join(parts) == loads


def test_non_object_document_is_restored() -> None:
    state = StateMachine()
    state.apply(Index(7), encode(ReplaceDocument(b"[1, 2]")))
    assert read(written(state)).document.whole() == (b"[1, 2]", 7)
    assert read(written(state)).document.size_bytes == len(b"[1, 2]")


def test_large_snapshot_in_small_chunks() -> None:
    state = StateMachine()
    for index in range(1, 5000):
        state.apply(Index(index), encode(PutKey(f"key-{index}", b"1" * (index % 50 + 1))))
    state.apply(Index(5000), encode(PutKey("large", b"1" * 500_000)))
    assert written(read(written(state, 1000), 777)) == written(state)


def test_large_document_is_split_into_small_frames() -> None:
    """A member encodes and decodes a frame in one step, and sends no heartbeat meanwhile."""
    snapshot = written(made_by([PutKey(f"key-{number}", b"1" * 4000) for number in range(100)]))
    assert max(map(len, framed(snapshot))) < len(snapshot) / 4


def test_snapshot_with_tags_of_the_first_release_is_restored() -> None:
    state = made_by([PutKey("a", b"1"), PutKeyIf("a", b"2", 0)])
    parts = parts_of(state)
    _, [_, [_, _, _, [[_, _, result]]]] = parts[-1]
    result[0] = "not-as-expected"
    restored = StateMachine()
    restoring = restored.start_restore()
    restoring.feed(with_checksum(parts))
    restored.install(restoring)
    assert written(restored) == written(state)


@pytest.mark.parametrize(
    "answer",
    [
        RevisionMismatch(LARGEST, LARGEST, MAX_TRANSACTION_SIZE - 1),
        TransactionApplied(LARGEST, MAX_TRANSACTION_SIZE * (True,)),
    ],
)
def test_session_size_in_snapshot_is_bounded(answer: DocumentResult) -> None:
    state = StateMachine()
    for index in range(1, 11):
        state.apply(Index(LARGEST - index), encode(OpenSession()))
    empty = len(written(state))
    state.sessions.log_time = LARGEST
    for sequence in range(LARGEST - 2 * KEPT_REPLIES, LARGEST):
        command = SessionCommand(LARGEST - 1, sequence, encode(PutKey("a", b"1")))
        state.sessions.apply_once(command, lambda: answer)
    assert empty <= 10 * MAX_SESSION_BYTES - 10 * KEPT_REPLIES * MAX_REPLY_BYTES
    assert len(written(state)) <= empty + KEPT_REPLIES * MAX_REPLY_BYTES


# -------------------------------------------------------------------------------------------------------- damaged bytes


def refused(snapshot: bytes, chunk: int = 1 << 16) -> None:
    state = small()
    before = written(state)
    with pytest.raises(SnapshotDamaged):
        install(state, snapshot, chunk)
    assert written(state) == before


def test_flipped_bits_are_detected() -> None:
    snapshot = written(small())
    for place in range(len(snapshot)):
        for bit in range(8):
            damaged = bytearray(snapshot)
            damaged[place] ^= 1 << bit
            refused(bytes(damaged))


def test_truncated_snapshot_is_detected() -> None:
    snapshot = written(small())
    for length in range(len(snapshot)):
        refused(snapshot[:length])


@given(st.binary(max_size=100), st.integers(0, 400), st.integers(0, 400))
def test_inserted_bytes_are_detected(noise: bytes, first: int, rest: int) -> None:
    snapshot = written(small())
    damaged = snapshot[:first] + noise + snapshot[rest:]
    if damaged != snapshot:
        refused(damaged, chunk=50)


@given(st.lists(st.binary(max_size=60)))
def test_random_frames_are_detected(frames: list[bytes]) -> None:
    refused(b"".join(len(frame).to_bytes(4, "big") + frame for frame in frames))


def test_lost_or_reordered_frames_are_detected() -> None:
    frames = framed(written(small()))
    rng = random.Random(1)
    for _ in range(200):
        shuffled = rng.choices(frames, k=rng.randint(0, len(frames) + 2))
        if shuffled != frames:
            refused(b"".join(shuffled))


def test_duplicate_frames_are_detected() -> None:
    frames = framed(written(small()))
    assert len(frames) == 4
    for doubled in range(4):
        refused(b"".join([*frames[: doubled + 1], *frames[doubled:]]))
    others = framed(written(made_by([PutKey("another", b"1")])))
    refused(b"".join([*frames, others[1]]))


def parts_of(state: StateMachine) -> list[Any]:
    """Return the decoded frames of a snapshot, without the end frame."""
    return [msgspec.msgpack.decode(frame[4:]) for frame in framed(written(state))[:-1]]


def with_checksum(parts: list[Any]) -> bytes:
    def frame(part: object) -> bytes:
        encoded = msgspec.msgpack.encode(part)
        return len(encoded).to_bytes(4, "big") + encoded

    content = b"".join(map(frame, parts))
    return content + frame(["end", zlib.crc32(content)])


@pytest.mark.parametrize(
    "order",
    ["keys sessions", "header header keys sessions", "header keys keys sessions", "header keys sessions sessions"],
)
def test_missing_or_duplicate_part_is_detected_despite_a_valid_checksum(order: str) -> None:
    parts = dict(zip(("header", "keys", "sessions"), parts_of(small()), strict=True))
    assert with_checksum(list(parts.values())) == written(small())
    refused(with_checksum([parts[name] for name in order.split()]))


def test_session_with_too_many_replies_is_detected_despite_a_valid_checksum() -> None:
    replies = [[sequence, b"digest", ["applied", 1, True]] for sequence in range(KEPT_REPLIES + 1)]
    refused(with_checksum([*parts_of(StateMachine()), ["sessions", [[1, 0, KEPT_REPLIES, replies]]]]))


def is_verified(snapshot: bytes, chunk: int = 1 << 16) -> bool:
    verifier = SnapshotVerifier()
    for first in range(0, len(snapshot), chunk):
        verifier.feed(snapshot[first : first + chunk])
    try:
        verifier.finish()
    except SnapshotDamaged:
        return False
    return True


@pytest.mark.parametrize("chunk", [1, 3, 1 << 16])
def test_verifier_accepts_an_intact_snapshot(chunk: int) -> None:
    assert is_verified(written(made_by([PutKey("a", b"1"), PutKey("b", b"1" * 300)])), chunk)


def test_verifier_detects_a_changed_or_truncated_snapshot() -> None:
    snapshot = written(small())
    for place, byte in enumerate(snapshot):
        assert not is_verified(snapshot[:place])
        assert not is_verified(snapshot[:place] + bytes([byte ^ 1]) + snapshot[place + 1 :])


def test_unknown_format_is_reported(monkeypatch: pytest.MonkeyPatch, snapshot: Callable[..., None]) -> None:
    with monkeypatch.context() as patched:
        patched.setattr("raftq_k8s.state.machine.SNAPSHOT_FORMAT", 2)
        of_the_future = written(small())
    with pytest.raises(SnapshotDamaged) as raised:
        read(of_the_future)
    snapshot(str(raised.value))


def peak_bytes(action: Callable[[], object]) -> int:
    """Return the most memory that Python's allocators held for `action` at any moment."""
    tracemalloc.start()
    try:
        action()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("length", [1 << 22, (1 << 32) - 1], ids=["allocatable", "largest"])
@pytest.mark.parametrize("part", ["frame", "members", "sessions"])
def test_false_length_allocates_no_memory(part: str, length: int) -> None:
    """The snapshot ends right after the length of a frame, or of the MessagePack array in a frame."""
    promise = length.to_bytes(4, "big")
    if part != "frame":
        frame = b"\x92" + msgspec.msgpack.encode(part) + b"\xdd" + promise
        promise = len(frame).to_bytes(4, "big") + frame
    snapshot = framed(written(small()))[0] + promise
    assert peak_bytes(lambda: refused(snapshot)) < 1 << 20


def framed(snapshot: bytes) -> list[bytes]:
    frames = []
    while snapshot:
        end = 4 + int.from_bytes(snapshot[:4], "big")
        frames.append(snapshot[:end])
        snapshot = snapshot[end:]
    return frames


# -------------------------------------------------------------------------------------------------------- cluster flags


def state_after(*agreements: FlagCommand) -> StateMachine:
    state = StateMachine()
    for index, agreement in enumerate(agreements, start=1):
        assert state.apply(Index(index), encode(agreement)) == Recorded(index)
    return state


def test_pause_and_resume() -> None:
    assert state_after().paused is None
    assert state_after(PauseCluster("disks"), PauseCluster("kernels")).paused == "kernels"
    assert state_after(PauseCluster("disks"), ResumeCluster()).paused is None
    assert state_after(ResumeCluster()).paused is None


@pytest.mark.parametrize(
    ("agreements", "holding"),
    [
        ((), None),
        ((ApplicationStarting(3, "a", 10_000),), ApplicationHolder(3, "a", 10_000)),
        ((ApplicationStarting(3, "a", 10_000), ApplicationStopped(3)), None),
        ((ApplicationStarting(3, "a", 10_000), ApplicationStopped(3), ApplicationStopped(3)), None),
        ((ApplicationStarting(3, "a", 10_000), ApplicationStopped(2)), ApplicationHolder(3, "a", 10_000)),
        ((ApplicationStarting(3, "a", 10_000), ApplicationStopped(4)), ApplicationHolder(3, "a", 10_000)),
        ((ApplicationStarting(3, "a", 10_000), ApplicationStarting(4, "b", 10_000)), ApplicationHolder(4, "b", 10_000)),
        (
            (ApplicationStarting(3, "a", 10_000), ApplicationStarting(4, "b", 10_000), ApplicationStopped(3)),
            ApplicationHolder(4, "b", 10_000),
        ),
        ((ApplicationStarting(4, "b", 10_000), ApplicationStarting(3, "a", 10_000)), ApplicationHolder(4, "b", 10_000)),
        ((ApplicationStarting(4, "b", 10_000), ApplicationStopped(4), ApplicationStarting(3, "a", 10_000)), None),
        (
            (ApplicationStarting(4, "b", 10_000), ApplicationStopped(4), ApplicationStarting(4, "b", 10_000)),
            ApplicationHolder(4, "b", 10_000),
        ),  # a failed transfer
    ],
)
def test_application_holder_is_from_latest_term(
    agreements: tuple[FlagCommand, ...], holding: ApplicationHolder | None
) -> None:
    assert state_after(*agreements).application == holding


def test_flags_are_in_snapshot() -> None:
    first = state_after(
        ApplicationStarting(7, "a", 10_000),
        ApplicationStopped(7),
        PauseCluster("disks"),
        ApplicationStarting(9, "b", 10_000),
    )
    second = StateMachine()
    restoring = second.start_restore()
    for part in first.freeze().chunks(1 << 16):
        restoring.feed(part)
    second.install(restoring)
    assert (second.paused, second.application) == ("disks", ApplicationHolder(9, "b", 10_000))
    second.apply(Index(5), encode(ApplicationStopped(9)))
    second.apply(Index(6), encode(ApplicationStarting(8, "a", 10_000)))
    assert second.application is None


def test_new_cluster_is_not_paused_and_waits_for_an_unknown_application() -> None:
    state = state_after(ApplicationStarting(7, "a", 10_000), PauseCluster("disks"))
    state.begin_new_cluster()
    assert (state.paused, state.application) == (None, ApplicationHolder(7, UNKNOWN_HOLDER, 10_000))


def test_pause_does_not_change_document() -> None:
    state = state_after(PauseCluster("disks"))
    assert state.document.whole() == (b"{}", 0)
    assert state.document.applied_index == 1


def test_too_long_reason_is_invalid() -> None:
    with pytest.raises(UnreadableCommand):
        StateMachine().apply(Index(1), encode(PauseCluster("a" * 1025)))
