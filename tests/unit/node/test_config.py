"""Options of the contract, and the limits that follow from them."""

import pytest

from raftq_k8s import RaftqOptions
from raftq_k8s.node.config import default_snapshot_bounds, event_bus_limits, stream_limits


class NoStorage:
    async def persist(self, node: object, data: object) -> None: ...

    async def restore(self, node: object) -> None: ...


def test_options_have_the_contracts_defaults() -> None:
    options = RaftqOptions()
    assert (options.heartbeat, options.minimum_election_time, options.maximum_election_time) == (100, 200, 800)
    assert options.max_message_bytes == 65536
    assert not options.bootstrap


def test_too_small_messages_are_rejected() -> None:
    with pytest.raises(ValueError, match=r"(?=.*\b4096\b).*\b4095\b"):
        RaftqOptions(max_message_bytes=4095)


def test_event_bus_has_one_small_append_in_flight() -> None:
    stream, event_bus = stream_limits(RaftqOptions()), event_bus_limits(RaftqOptions())
    assert (stream.raft.max_inflight, event_bus.raft.max_inflight) == (64, 1)
    assert event_bus.max_command_bytes * 4 / 3 < 65536, "base64 is longer by a third"
    assert event_bus.max_command_bytes < stream.max_command_bytes < 65536


def test_log_stays_short_with_a_persist_agent() -> None:
    options = RaftqOptions(persist_agent=NoStorage())  # type: ignore[arg-type]
    assert default_snapshot_bounds(options).after_bytes < default_snapshot_bounds(RaftqOptions()).after_bytes
    assert stream_limits(options).raft.entries_kept_behind_snapshot == 64
