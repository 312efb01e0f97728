"""Tests of `ProgramRecord` with a fake node. `test_program_histories.py` tests whole histories."""

from types import SimpleNamespace

import msgspec
import pytest

from raftq_k8s.features.application.program_claim import ProgramIdentity
from raftq_k8s.features.application.program_record import ProgramRecord
from raftq_k8s.node.errors import NoLeader
from raftq_k8s.raft.types import Index
from raftq_k8s.state.commands import MAX_REASON_LENGTH, ApplicationStarting, ApplicationStopped, decode, encode
from tests.support.programs.application_scene import FakeState

FIRST = ProgramIdentity("first", "uid/worker", 5.0)
NEXT_INSTANCE = ProgramIdentity("next", "uid/worker", 6.0)


class FakeNode:
    def __init__(self):
        self.state = FakeState()
        self.term = self.leader_term = 8
        self.submitted = []
        self.meanwhile = []
        """Commands that other members commit while the next read is in progress."""
        self.error = None

    def status(self):
        return SimpleNamespace(term=self.term)

    def commit(self, command):
        self.state.apply(Index(1), command)

    async def read(self, timeout_s):
        if self.error is not None:
            raise self.error
        self.term = max(self.term, self.leader_term)
        for command in self.meanwhile:
            self.commit(command)

    async def submit(self, command, timeout_s):
        if self.error is not None:
            raise self.error
        self.submitted.append(command)
        self.commit(command)


@pytest.fixture
def node():
    """Return a node whose log records that an earlier agent allowed FIRST to run in term 7."""
    node = FakeNode()
    node.term = node.leader_term = 7
    node.earlier = ProgramRecord(node, "raftq-0@there", 9000)
    return node


@pytest.fixture
async def record(node):
    assert await node.earlier.names(FIRST, 7)
    node.submitted.clear()
    node.term = node.leader_term = 8
    return ProgramRecord(node, "raftq-0@here", 9000)


async def test_program_is_named_once(node):
    for _ in range(2):
        assert await node.earlier.names(FIRST, 7)
    (command,) = node.submitted
    assert (command.term, command.holder.partition("@")[0], command.stops_within_ms) == (7, "raftq-0", 9000)


async def test_program_that_the_log_does_not_name_must_not_run(node):
    node.error = NoLeader()
    assert not await node.earlier.names(FIRST, 7)


async def test_program_must_not_run_in_a_term_that_is_over(node):
    node.term = 8
    assert not await node.earlier.names(FIRST, 7)


async def test_longest_name_fits_into_a_command(node):
    longest = ProgramIdentity("k" * 64, "c" * 256, 1e12 + 0.123)
    msgspec.convert(msgspec.to_builtins(longest), ProgramIdentity)
    await ProgramRecord(node, "m" * 253 + "@" + "p" * 32, 9000).names(longest, 7)
    (command,) = node.submitted
    assert len(command.holder) <= MAX_REASON_LENGTH
    assert decode(encode(command)) == command


@pytest.mark.parametrize("key", ["a b", "k\n", "#", "ä", "k" * 65])
def test_keys_are_plain(key):
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert({"key": key}, ProgramIdentity)


@pytest.mark.parametrize(
    ("asks", "has_stopped", "is_proof"),
    [
        (FIRST, True, True),
        (FIRST, False, False),  # it still runs
        (NEXT_INSTANCE, False, True),
        (NEXT_INSTANCE, True, True),
        (ProgramIdentity("other", "uid/worker", 5.0), True, False),  # another start in the same instance
        (ProgramIdentity("other", "uid/worker", 4.0), False, False),  # a late request of an earlier instance
        (ProgramIdentity("other", "uid/other", 6.0), True, False),
        (ProgramIdentity(), True, False),
    ],
)
async def test_lease_is_released_when_the_request_proves_the_end(node, record, asks, has_stopped, is_proof):
    assert await record.release(asks, has_stopped=has_stopped) is is_proof
    assert node.submitted == ([ApplicationStopped(7)] if is_proof else [])


async def test_lease_of_the_present_term_is_not_released(node, record):
    """The agent that admitted the program may be admitting another one at this moment."""
    node.term = node.leader_term = 7
    assert not await record.release(FIRST, has_stopped=True)


async def test_restarted_agent_learns_the_present_term_first(node, record):
    node.term = 7
    assert await record.release(FIRST, has_stopped=True)


async def test_log_that_was_read_in_the_term_of_the_program_proves_nothing(node, record):
    """The agent that admitted the program may have admitted another one later in the same term."""
    node.term = 7
    first_read = node.read

    async def read(timeout_s):
        await first_read(timeout_s)
        node.meanwhile = [ApplicationStarting(7, "raftq-0@there", 9000)]

    node.read = read
    assert not await record.release(FIRST, has_stopped=True)
    assert node.submitted == []


async def test_lease_is_not_released_if_the_log_goes_on(node, record):
    node.meanwhile = [ApplicationStarting(7, "raftq-0@there", 9000)]
    assert not await record.release(NEXT_INSTANCE, has_stopped=False)
    assert node.submitted == []


async def test_report_is_repeated_without_a_leader(node, record):
    node.error = NoLeader()
    with pytest.raises(NoLeader):
        await record.release(FIRST, has_stopped=True)
