"""Tests of how `Elections` carries out the coordinator's decisions, on a node whose commits the test controls."""

import asyncio
import logging
from types import SimpleNamespace

import pytest

from raftq_k8s.features.singletons import coordinator, election_controller
from raftq_k8s.features.singletons.coordinator import USUAL_LEASE, Grant, Refused, Renewed, SingletonCandidate
from raftq_k8s.features.singletons.election_controller import Elections, NotServing
from raftq_k8s.node.errors import OutcomeUnknown
from raftq_k8s.node.status import NodeStatus
from raftq_k8s.raft.config import ELECTION_VERSION
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.types import Index, MemberId, Term
from raftq_k8s.state.commands import ElectionStarting, ElectionStopped
from raftq_k8s.state.elections import ElectionsSnapshot, ElectionTable

ME = MemberId("raftq-0")


def candidate(name, lease=10_000):
    return SingletonCandidate(name.encode(), f"uid-{name}/main", f"{name}-1-x", lease)


class FakeNode:
    """A node that is the leader in successive terms, and commits only when the test tells it to."""

    def __init__(self):
        self.term = Term(3)
        self.leads = True
        self.bootstrap_record = None
        self.state = SimpleNamespace(elections=ElectionTable(ElectionsSnapshot(7, 1)))
        self.members = SimpleNamespace(version=ELECTION_VERSION)
        self.submitted = []
        self.may_commit = asyncio.Event()
        self.may_commit.set()
        self.changed = asyncio.Event()

    def status(self):
        return NodeStatus(ME, term=self.term, established=self.leads, quorum_left_ms=500.0 if self.leads else 0.0)

    def leadership(self):
        role = "leader" if self.leads else "follower"
        return LeadershipState(role, self.term, ME, established=self.leads)

    async def next_leadership(self, seen):
        while self.leadership() == seen:
            self.changed.clear()
            await self.changed.wait()
        return self.leadership()

    def elect(self, *, leads):
        self.term, self.leads = Term(self.term + 1), leads
        self.changed.set()

    async def submit(self, command, timeout_s, *, only_in=None):
        self.submitted.append(command)
        await self.may_commit.wait()
        if only_in not in (None, self.term):
            raise OutcomeUnknown
        self.state.elections.apply(Index(1), command)


class Clock:
    now = 0.0

    def __call__(self):
        return self.now


@pytest.fixture
def node():
    return FakeNode()


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
async def elections(node, clock):
    made = Elections(node, 200.0, clock=clock)
    running = asyncio.create_task(made.run())
    await turn()
    clock.now = 1e6
    yield made
    running.cancel()


async def turn():
    """Run the event loop until all work that needs no waiting is done."""
    for _ in range(20):
        await asyncio.sleep(0)


def joining(elections, name, election="orders", hold_s=60.0):
    return asyncio.create_task(elections.join(election, candidate(name), began_at=0.0, hold_s=hold_s))


async def run(elections, name, election="orders"):
    """Start a candidate's program, and return its fencing token."""
    token = (await joining(elections, name, election)).token
    assert isinstance(await elections.renew(election, token, name.encode(), 0.0), Renewed)
    return token


async def test_start_of_an_earlier_term_is_not_committed_in_the_next_one(elections, node):
    node.may_commit.clear()
    waiting = joining(elections, "anna")
    await turn()
    node.elect(leads=True)
    node.may_commit.set()
    await asyncio.wait_for(waiting, 5)
    assert [start.term for start in node.submitted] == [3, 4]
    assert node.state.elections.holders["orders"].term == 4


async def test_start_is_not_replaced_while_it_may_still_be_committed(elections, node, monkeypatch):
    """Otherwise, on a slow disk, each start would replace the previous one, and no program would ever run."""

    async def submit(command, timeout_s, *, only_in):
        asyncio.get_running_loop().call_later(0.3, node.state.elections.apply, Index(1), command)
        raise OutcomeUnknown

    monkeypatch.setattr(node, "submit", submit)
    assert isinstance(await asyncio.wait_for(joining(elections, "anna"), 3), Grant)


async def test_end_of_an_earlier_term_is_not_committed_in_the_next_one(elections, node):
    token = await run(elections, "anna")
    node.may_commit.clear()
    reporting = asyncio.create_task(elections.report_stopped("orders", token, key_digest=b"anna", container=""))
    await turn()
    node.elect(leads=True)
    node.may_commit.set()
    with pytest.raises(OutcomeUnknown):
        await reporting
    assert "orders" in node.state.elections.holders


async def test_wait_for_earlier_programs_begins_with_the_election(elections, node, clock):
    await run(elections, "anna")
    node.elect(leads=True)
    await turn()
    clock.now += USUAL_LEASE  # no request has arrived in the meantime
    assert isinstance(await joining(elections, "bert"), Grant)


async def test_chosen_candidate_has_its_time(elections, node, clock):
    await joining(elections, "anna")
    bert = joining(elections, "bert")
    await turn()
    assert len(node.submitted) == 1
    clock.now += coordinator.GRANT_TIMEOUT
    joining(elections, "carl")
    assert isinstance(await bert, Grant)


async def test_start_of_a_candidate_that_has_gone_does_not_delay_the_next_leader(elections, node):
    """The start uses `--on-outage keep`, and nobody can report the exit of a program that never ran."""
    node.may_commit.clear()
    waiting = asyncio.create_task(elections.join("orders", candidate("anna", 10**12), began_at=0.0, hold_s=60.0))
    await turn()
    waiting.cancel()
    await turn()
    node.may_commit.set()
    await turn()
    node.elect(leads=True)
    assert isinstance(await asyncio.wait_for(joining(elections, "bert"), 5), Grant)


async def test_end_is_recorded_for_the_program_that_was_lost_alone(elections, node, clock):
    """While one program's exit is being committed, a new program starts in another election."""
    for name in ("mail", "orders"):
        await joining(elections, "anna", name)
    clock.now += USUAL_LEASE
    node.may_commit.clear()
    forgetting = asyncio.create_task(elections._forget())
    await turn()
    (ending,) = (each for each in node.submitted if isinstance(each, ElectionStopped))
    other = "mail" if ending.election == "orders" else "orders"
    node.may_commit.set()
    token = await run(elections, "bert", other)
    await forgetting
    assert {name: each.token for name, each in node.state.elections.holders.items()} == {other: token}


async def test_program_may_end_while_others_are_forgotten(elections, node, clock):
    tokens = {name: (await joining(elections, "anna", name)).token for name in ("mail", "orders")}
    clock.now += USUAL_LEASE
    node.may_commit.clear()
    forgetting = asyncio.create_task(elections._forget())
    await turn()
    node.may_commit.set()
    for name, token in tokens.items():
        await elections.report_stopped(name, token, key_digest=b"anna", container="")
    await forgetting
    assert node.state.elections.holders == {}


async def test_short_elections_leave_nothing(elections, node):
    for number in range(5):
        token = await run(elections, "anna", f"job-{number}")
        await elections.report_stopped(f"job-{number}", token, key_digest=b"anna", container="")
    assert elections.runs.starts.total() == 5
    await elections._forget()
    assert (len(elections.runs.starts), elections.list()) == (0, ())


async def run_and_exit(elections, name, *, failed):
    token = await run(elections, "anna", name)
    for _ in range(2):  # a client may repeat its report
        await elections.report_stopped(name, token, key_digest=b"anna", container="", failed=failed)


@pytest.mark.parametrize(("minutes", "failures"), [(5.5, {"job": 1}), (6, {})])
async def test_failure_is_remembered_for_longer_than_the_restart_delay(elections, clock, minutes, failures):
    await run_and_exit(elections, "job", failed=True)
    clock.now += minutes * 60_000
    await elections._forget()
    assert (elections.recently_failed(), elections.runs.failures) == ({*failures}, failures)


async def test_singleton_that_was_stopped_after_a_failure_is_not_expected_to_return(elections):
    await run_and_exit(elections, "job", failed=True)
    await run_and_exit(elections, "job", failed=False)
    assert elections.recently_failed() == set()


async def test_only_the_latest_failed_elections_are_remembered(elections, monkeypatch):
    monkeypatch.setattr(election_controller, "MAX_ELECTIONS", 2)
    for name in "abc":
        await run_and_exit(elections, name, failed=True)
    assert elections.runs.failures.keys() == elections.runs.starts.keys() == {"b", "c"}


async def test_programs_that_were_lost_make_room_for_others(elections, node, clock, monkeypatch, snapshot):
    for module in (coordinator, election_controller):
        monkeypatch.setattr(module, "MAX_ELECTIONS", 2)
    await joining(elections, "anna", "mail")
    await joining(elections, "anna", "orders")
    with pytest.raises(Refused) as raised:
        await joining(elections, "bert", "jobs")
    snapshot(str(raised.value))
    clock.now += USUAL_LEASE
    assert isinstance(await joining(elections, "bert", "jobs"), Grant)


async def test_wrapper_that_is_told_to_stop_is_not_answered_at_once_again(elections, node):
    """Otherwise the wrapper would send hundreds of requests per second until its program has stopped."""
    token = await run(elections, "anna")
    joining(elections, "bert")
    await turn()
    moving = asyncio.create_task(elections.move("orders", None))
    await turn()
    assert (await elections.renew("orders", token, b"anna", 60.0)).stop
    again = asyncio.create_task(elections.renew("orders", token, b"anna", 60.0))
    await turn()
    assert not again.done()
    for task in (again, moving):
        task.cancel()


async def test_move_ends_with_the_term(elections, node):
    """The move fails even if the same member is the leader of the next term."""
    await run(elections, "anna")
    joining(elections, "bert")
    await turn()
    moving = asyncio.create_task(elections.move("orders", None))
    await turn()
    node.elect(leads=True)
    with pytest.raises(NotServing):
        await asyncio.wait_for(moving, 3)


async def test_candidates_ask_the_next_leader(elections, node):
    await run(elections, "anna")
    waiting = joining(elections, "bert")
    await turn()
    node.elect(leads=False)
    with pytest.raises(NotServing):
        await asyncio.wait_for(waiting, 5)


async def test_program_is_silent_while_its_wrapper_has_no_request_open(elections, node, clock):
    token = await run(elections, "anna")
    (start,) = elections.silent_starts()
    assert start.token == token
    renewing = asyncio.create_task(elections.renew("orders", token, b"anna", 60.0))
    stranger = asyncio.create_task(elections.renew("orders", token, b"bert", 60.0))
    await turn()
    assert elections.silent_starts() == ()
    renewing.cancel()  # as happens when its connection is closed
    await turn()
    assert elections.silent_starts() == (start,)
    clock.now += USUAL_LEASE
    assert elections.silent_starts() == ()  # the program has stopped by now
    stranger.cancel()


async def test_no_program_is_silent_while_wrappers_look_for_a_new_leader(elections, node, clock):
    token = await run(elections, "anna")
    node.elect(leads=True)
    await turn()
    assert elections.silent_starts() == ()
    clock.now += election_controller._RECONNECTED
    assert [start.token for start in elections.silent_starts()] == [token]
    node.elect(leads=False)
    assert elections.silent_starts() == ()


async def test_start_is_logged_with_its_token(elections, caplog):
    with caplog.at_level(logging.INFO, logger="raftq_k8s"):
        token = await run(elections, "anna")
    assert any("anna-1-x" in each and str(token) in each.replace("anna-1-x", "") for each in caplog.messages)


async def test_commands_are_those_of_elections(elections, node):
    token = await run(elections, "anna")
    await elections.report_stopped("orders", token, key_digest=b"anna", container="")
    assert [type(each) for each in node.submitted] == [ElectionStarting, ElectionStopped]


async def test_joins_of_one_namespace_do_not_delay_another(elections):
    flood = [
        asyncio.create_task(elections.join(f"noisy/job-{number}", candidate("anna"), began_at=0.0, hold_s=60.0))
        for number in range(100)
    ]
    await asyncio.sleep(0)
    assert isinstance(await joining(elections, "bert", "shop/orders"), Grant)
    assert len(elections.list("noisy")) < 20
    await asyncio.gather(*flood)
    assert not elections._turns
