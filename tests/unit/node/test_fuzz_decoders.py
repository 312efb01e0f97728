"""Decoders return a value or raise their documented error, for any input."""

import json
import zlib
from collections.abc import Callable
from copy import replace
from functools import cache
from io import BytesIO
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftq_k8s.node import trace
from raftq_k8s.node.errors import BadMessage
from raftq_k8s.node.events import codec
from raftq_k8s.node.events.bus import RaftEvent, RaftNode
from raftq_k8s.node.events.codec import HandshakeRequest, HandshakeResponse
from raftq_k8s.node.trace import RecordingDriver, TraceEnd, TraceEnding
from raftq_k8s.node.transport import ForwardRequest, ForwardResponse, ProposalRejected
from raftq_k8s.raft import membership
from raftq_k8s.raft.membership import BootstrapRecord, Hello, Identity, Member, Membership, Rejection
from raftq_k8s.raft.messages import (
    AppendEntries,
    AppendResponse,
    Entry,
    EntryKind,
    ReadIndexRequest,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from raftq_k8s.raft.types import BootId, ClusterId, Generation, Incarnation, Index, MemberId, Term, TransferId
from raftq_k8s.state import commands
from raftq_k8s.state.commands import AdvanceTime, OpenSession, PutKey, ReplaceDocument, SessionCommand
from raftq_k8s.state.machine import SnapshotDamaged, StateMachine
from raftq_k8s.transport import frames
from simulator.replay import TraceReader, TraceReplay, TraceUnreadable
from tests.support.raft.driver_cluster import DriverCluster

A, B = MemberId("a"), MemberId("b")
IDENTITY = Identity(ClusterId("c"), A, Incarnation("i"), Generation(1), BootId("boot"))
RECORD = BootstrapRecord(ClusterId("c"), (Member(A, Incarnation("i")), Member(B, Incarnation("j"))), Term(1))
HELLO = Hello(1, 1, IDENTITY, RECORD, "a:1")
ENTRIES = (Entry(Index(1), Term(1), EntryKind.NOOP), Entry(Index(2), Term(1), EntryKind.COMMAND, b"\x00\xff"))
MESSAGES = (
    VoteRequest(A, B, Term(1), Incarnation("j"), Index(0), Term(0), True),
    VoteResponse(A, B, Term(1), True, False, 0.5),
    AppendEntries(A, B, Term(1), 3, Index(0), Term(0), Index(0), ENTRIES),
    AppendResponse(A, B, Term(1), 3, True, Index(1), Index(0), Term(0), 200.0),
    TimeoutNow(A, B, Term(1), TransferId(1)),
    ReadIndexRequest(A, B, Term(1), 1),
    ForwardRequest(A, B, 1, b"command"),
    ForwardResponse(A, B, 1, ProposalRejected("not-leader")),
)


def damaged(good: list[bytes]) -> st.SearchStrategy[bytes]:
    """Random bytes, or valid ones with some of them changed, removed or repeated."""
    return st.binary(max_size=200) | st.sampled_from(good).flatmap(_damaged)


def _damaged(good: bytes) -> st.SearchStrategy[bytes]:
    place = st.integers(0, len(good))
    changed = st.tuples(place, place, st.binary(max_size=8)).map(lambda cut: good[: cut[0]] + cut[2] + good[cut[1] :])
    flipped = st.tuples(place, st.integers(1, 255)).map(lambda flip: _flipped(good, *flip))
    return changed | flipped


def _flipped(good: bytes, place: int, mask: int) -> bytes:
    data = bytearray(good)
    if data:
        data[place % len(data)] ^= mask
    return bytes(data)


def encoded(*values: object) -> list[bytes]:
    return [msgspec.msgpack.encode(value) for value in values]


@given(damaged(encoded([HELLO], list(MESSAGES), [])))
def test_frame_is_decoded_or_a_bad_frame(data: bytes) -> None:
    try:
        decoded = frames.decode(data)
    except frames.InvalidFrame:
        return
    msgspec.msgpack.encode(decoded)


@given(
    damaged(
        encoded(PutKey("k", b"1"), ReplaceDocument(b"{}"), OpenSession(), SessionCommand(1, 1, b"\x91"), AdvanceTime(3))
    )
)
def test_command_is_decoded_or_a_decode_error(data: bytes) -> None:
    try:
        decoded = commands.decode(data)
        if isinstance(decoded, SessionCommand):
            commands.decode_nested(decoded)
    except msgspec.DecodeError:
        pass


@given(damaged([membership.encode_membership(Membership((Member(A, Incarnation("i")),)))]))
def test_membership_is_decoded_or_none(data: bytes) -> None:
    decoded = membership.decode_membership(data)
    assert decoded is None or decoded.is_valid


# --------------------------------------------------------------------------------------------------------- snapshots


def a_snapshot() -> bytes:
    state = StateMachine()
    state.apply(Index(1), commands.encode(OpenSession()))
    state.apply(Index(2), commands.encode(PutKey("colour", b'"red"')))
    state.apply(Index(3), commands.encode(SessionCommand(1, 1, commands.encode(PutKey("size", b"7")))))
    return b"".join(state.freeze().chunks(1 << 16))


def with_the_right_checksum(frames_: list[bytes]) -> bytes:
    """Damaged frames with a matching checksum."""
    body = b"".join(len(frame).to_bytes(4, "big") + frame for frame in frames_)
    end = msgspec.msgpack.encode(("end", zlib.crc32(body)))
    return body + len(end).to_bytes(4, "big") + end


def snapshot_frames(snapshot: bytes) -> list[bytes]:
    found = []
    while snapshot:
        end = 4 + int.from_bytes(snapshot[:4], "big")
        found.append(snapshot[4:end])
        snapshot = snapshot[end:]
    return found


FRAMES = snapshot_frames(a_snapshot())[:-1]


@given(
    damaged([a_snapshot()])
    | st.lists(damaged(FRAMES) | st.sampled_from(FRAMES), max_size=5).map(with_the_right_checksum),
    st.integers(1, 64),
)
def test_snapshot_is_restored_or_damaged(data: bytes, chunk_bytes: int) -> None:
    state = StateMachine()
    restoring = state.start_restore()
    try:
        for begin in range(0, len(data), chunk_bytes):
            restoring.feed(data[begin : begin + chunk_bytes])
        state.install(restoring)
    except SnapshotDamaged:
        assert state.document.whole() == (b"{}", 0)
        return
    b"".join(state.freeze().chunks(1 << 16))
    state.document.whole()


# ------------------------------------------------------------------------------------------------------------ the bus


@cache
def on_the_bus() -> list[tuple[RaftEvent, dict[str, object]]]:
    judged = replace(IDENTITY, member=B)
    results = (HandshakeResponse(HELLO, judged, None), HandshakeResponse(HELLO, judged, Rejection("kind", "reason")))
    spoken = (*MESSAGES, HandshakeRequest(HELLO), *results)
    return [codec.encode(IDENTITY, each, Term(1), RaftNode(B, 1), 100.0) for each in spoken]  # type: ignore[arg-type]


STRANGE = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.sampled_from([-1, 1 << 63, 1 << 64, 10**30])
    | st.floats()
    | st.text(max_size=5)
    | st.sampled_from(["\ud800", "x" * 1000, "{}"])
)
JSON = st.recursive(
    STRANGE,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=5,
)


@st.composite
def bus_payloads(draw: Callable[[Any], Any]) -> tuple[RaftEvent, Any]:
    """A valid message with a field changed, removed or added; or any JSON value."""
    event, payload = draw(st.sampled_from(on_the_bus()))
    if draw(st.integers(0, 5)) == 0:
        return event, draw(JSON)
    payload = json.loads(json.dumps(payload))
    for _ in range(draw(st.integers(1, 2))):
        part = payload
        while (inner := [key for key in part if isinstance(part[key], dict)]) and draw(st.booleans()):
            part = part[draw(st.sampled_from(inner))]
        key = draw(st.sampled_from([*part, "more"]))
        if draw(st.booleans()) or key == "more":
            part[key] = draw(JSON)
        else:
            del part[key]
        if not part:
            break
    return event, payload


@pytest.mark.slow
@given(bus_payloads())
def test_event_bus_message_is_decoded_or_bad(event_and_payload: tuple[RaftEvent, Any]) -> None:
    try:
        decoded = codec.decode(*event_and_payload)
    except BadMessage:
        return
    msgspec.msgpack.encode(decoded)


@pytest.mark.parametrize(
    ("field", "value"), [("term", 10**30), ("term", -(1 << 64)), ("candidate", "\ud800"), ("candidate", ["a"])]
)
def test_value_that_no_volume_can_hold_is_a_bad_message(field: str, value: object) -> None:
    event, payload = codec.encode(IDENTITY, HandshakeRequest(HELLO), Term(1), RaftNode(B, 1), 100.0)
    with pytest.raises(BadMessage):
        codec.decode(event, {**payload, field: value})


# ------------------------------------------------------------------------------------------------------------- traces


def a_trace(folder: Path) -> bytes:
    node = DriverCluster("a")["a"].driver._config
    driver = RecordingDriver(node, StateMachine(), lambda _: False, 0.0, folder / "trace")
    now = 0.0
    while not driver.leadership.established:
        now = driver.wake_at
        driver.tick(now)
        while (actions := driver.next_actions(now)) is not None:
            for written, _ in actions.writes:
                driver.persisted(written, now)
    driver.stop(now)
    return (folder / "trace").read_bytes()


def test_trace_is_replayed_or_unreadable(tmp_path: Path) -> None:
    whole = a_trace(tmp_path)
    recording = TraceReader(BytesIO(whole))
    payloads = encoded(recording.start, *recording.calls(), TraceEnd(TraceEnding.STOPPED))

    @given(damaged([whole]) | st.lists(damaged(payloads) | st.sampled_from(payloads), max_size=5).map(_as_trace))
    def read(data: bytes) -> None:
        try:
            for _ in TraceReplay(TraceReader(BytesIO(data))).run():
                pass
        except TraceUnreadable:
            pass

    read()


def _as_trace(payloads: list[bytes]) -> bytes:
    return trace.MAGIC + b"".join(
        trace.FRAME_HEADER.pack(len(payload), zlib.crc32(payload)) + payload for payload in payloads
    )


def test_trace_with_an_invalid_start_is_unreadable(tmp_path: Path) -> None:
    started = TraceReader(BytesIO(a_trace(tmp_path))).start
    assert started.config.restored.bootstrap_record is not None
    nobodys = replace(started.config.restored.bootstrap_record, members=())
    restored = replace(started.config.restored, bootstrap_record=nobodys)
    changed = replace(started, config=replace(started.config, restored=restored))
    with pytest.raises(TraceUnreadable, match="no node can start"):
        TraceReplay(TraceReader(BytesIO(_as_trace(encoded(changed)))))
