"""Transactions with listings on three drivers, while other writes are unapplied, forwarded or in the same batch."""

import asyncio
import random
from itertools import count

import pytest

from raftq_k8s.client import PreconditionFailed, State, state_memory
from raftq_k8s.client.errors import ProblemDetails
from raftq_k8s.client.sessions import prefixes_to_send
from raftq_k8s.node import proposals
from raftq_k8s.node.proposals import Proposal
from raftq_k8s.raft.log import Log
from raftq_k8s.raft.messages import Entry, EntryKind
from raftq_k8s.state import commands
from raftq_k8s.state.commands import (
    PutKey,
    RevisionCondition,
    RevisionMismatch,
    Transaction,
    TransactionApplied,
    encode,
)
from raftq_k8s.state.document import ChangeHistory
from raftq_k8s.state.listed_prefixes import decide_listings
from tests.support import timeouts
from tests.support.raft.driver_cluster import DriverCluster
from tests.support.random_calls import Refused, on_data, on_dict, random_key, random_steps, unprotect_full_pages


class ListingCluster(DriverCluster):
    def __init__(self):
        super().__init__("a", "b", "c")
        self.leader = self[self.elect()]
        self.term = self.leader.driver.leadership.term
        self.tokens = count(1000)

    def enqueue(self, node, command, term=None, prefixes=()):
        """Submit a command without processing it. Return a function that gives its outcome, or `None` until then."""
        token = next(self.tokens)
        node.driver.submit([Proposal(token, encode(command), self.now + 60_000, term, prefixes)])
        return lambda: node.resolved.get(token)

    def enqueue_listing(self, prefix, key, *, has_term=True):
        conditions = RevisionCondition("absent", (0,)), RevisionCondition(None, (self.leader.document.revision,))
        transaction = Transaction(conditions, (PutKey(key, b"1"),))
        return self.enqueue(self.leader, transaction, self.term if has_term else None, (prefix,))


@pytest.mark.parametrize(("has_term", "expected"), [(True, TransactionApplied), (False, RevisionMismatch)])
def test_unrelated_write_is_ignored_only_with_a_term(has_term, expected):
    cluster = ListingCluster()
    cluster.enqueue(cluster.leader, PutKey("other", b"1"))
    outcome = cluster.enqueue_listing("a/", "a/1", has_term=has_term)
    cluster.settle()
    assert isinstance(outcome(), expected)


def test_loser_behind_a_rival_that_fails_is_rejected_and_harms_no_later_transaction():
    cluster = ListingCluster()
    cluster.submit(cluster.leader.name, encode(PutKey("a/1", b"1")))
    cluster.hold_messages = True
    unforeseeable = RevisionCondition(None, (cluster.leader.document.revision + 100,))
    rival = cluster.submit(cluster.leader.name, encode(Transaction((unforeseeable,), (PutKey("a/1", b"2"),))))
    loser = cluster.enqueue_listing("a/", "b/lost")
    cluster.settle()
    cluster.enqueue_listing("b/", "b/won")
    cluster.hold_messages = False
    cluster.advance(1000)
    assert isinstance(cluster.leader.resolved[rival], RevisionMismatch)
    assert isinstance(loser(), RevisionMismatch)
    assert loser().condition == 1
    assert {node.document.whole()[0] for node in cluster.nodes.values()} == {b'{"a/1":1,"b/won":1}'}


@pytest.mark.parametrize(
    ("applied", "max_bytes", "expected"),
    [(4, 99, [b"5", b"6"]), (6, 99, []), (3, 99, None), (2, 99, None), (4, 30, None)],
)
def test_unapplied_commands_are_complete_or_unknown(monkeypatch, applied, max_bytes, expected):
    monkeypatch.setattr(proposals, "MAX_UNAPPLIED_BYTES", max_bytes)
    log = Log([Entry(index=index, term=1, kind=EntryKind.COMMAND, command=b"%d" % index) for index in (5, 6)])
    assert proposals._unapplied_commands(log, applied) == expected


# ---------------------------------------------------------------------------------------------------- random histories


class WrongHistory(AssertionError):
    pass


async def awaited(outcome):
    while outcome() is None:  # noqa: ASYNC110
        await asyncio.sleep(0)
    return outcome()


class LeaderStore(state_memory.MemoryStore):
    """Reads the leader's document, and submits to its driver after a random delay."""

    def __init__(self, cluster, rng):
        super().__init__({})
        self._document = cluster.leader.document
        self.cluster = cluster
        self.rng = rng
        self.confirmed_at = None

    async def transact(self, operations, conditions, term):
        for _ in range(self.rng.randrange(20)):
            await asyncio.sleep(0)
        cluster = self.cluster
        command = Transaction(
            tuple(map(state_memory._condition, conditions)), tuple(map(state_memory._operation, operations))
        )
        result = await awaited(cluster.enqueue(cluster.leader, command, cluster.term, prefixes_to_send(conditions)))
        if isinstance(result, RevisionMismatch):
            raise PreconditionFailed("conflict", ProblemDetails("conflict", status=412, condition=result.condition))
        self.confirmed_at = result.revision


def random_write(rng, session, number):
    """Return a command, and the steps that have the same effect if it succeeds."""
    key = rng.choice([random_key(rng), "other"])
    value = b"%d" % number
    command, step = rng.choice(
        [
            (PutKey(key, value), ("put", key, number)),
            (commands.PutKeyIf(key, value, 0), ("put", key, number)),
            (commands.PatchDocument(b'{"%b":%b}' % (key.encode(), value)), ("put", key, number)),
            (commands.DeleteKey(key), ("delete", key)),
        ]
    )
    return rng.choice([command, commands.SessionCommand(session, number, encode(command))]), [step]


async def record_history(cluster, rng):
    """Return the log index, the steps and the reads of each success of four workers and of a writer on any member."""
    history = []
    session = cluster.leader.resolved[cluster.submit(cluster.leader.name, encode(commands.OpenSession()))].session

    async def call(state):
        for _ in range(5):
            steps = random_steps(rng)
            try:
                seen = await state.run(on_data, steps)
            except Refused as error:
                seen = list(error.args)
            history.append((state._store.confirmed_at, steps, seen))  # callers wake in the order of their calls

    async def write():
        for number in range(1, 20):
            command, steps = random_write(rng, session, number)
            result = await awaited(cluster.enqueue(cluster[rng.choice(cluster.names)], command))
            if isinstance(result, commands.Applied):
                history.append((result.revision, steps, []))

    states = [State.in_memory(timeout_s=timeouts.CONDITION_S) for _ in range(4)]
    for state in states:
        state._store = LeaderStore(cluster, rng)
    work = asyncio.gather(write(), *map(call, states + states[:2]))
    while not work.done():
        cluster.random_step(rng)
        await asyncio.sleep(0)
    await work
    return sorted(history, key=lambda event: event[0])


async def check_histories(monkeypatch, seeds):
    monkeypatch.setattr("raftq_k8s.client.state._MAX_CONFLICT_PAUSE_S", 0)
    monkeypatch.setattr("raftq_k8s.client.state._MAX_COLLECTING_S", timeouts.CONDITION_S)
    for seed in range(seeds):
        cluster = ListingCluster()
        model = {}
        for index, steps, seen in await record_history(cluster, random.Random(seed)):
            expected, model = on_dict(model, steps)
            if seen != expected:
                raise WrongHistory(f"seed {seed}, index {index}: {steps} saw {seen} instead of {expected}")
        cluster.advance(1000)
        for node in cluster.nodes.values():
            assert [(key, int(text)) for key, (text, _) in node.document.items()] == list(model.items()), f"seed {seed}"


SEEDS = 10


@pytest.mark.parametrize("seeds", [SEEDS, pytest.param(1000, marks=[pytest.mark.long, pytest.mark.timeout(900)])])
async def test_random_histories_match_a_dict(monkeypatch, seeds):
    await check_histories(monkeypatch, seeds)


def decide_each_alone(document, unapplied, batch):
    return [decide_listings(document, unapplied, [each])[0] for each in batch]


@pytest.mark.parametrize(
    "mutation",
    [
        pytest.param((ChangeHistory, "since", lambda *_: ()), id="recent changes"),
        pytest.param((proposals, "_unapplied_commands", lambda *_: []), id="unapplied entries"),
        pytest.param((proposals, "decide_listings", decide_each_alone), id="batch"),
    ],
)
async def test_history_is_wrong_if_the_leader_ignores_a_source(monkeypatch, mutation):
    monkeypatch.setattr(*mutation)
    with pytest.raises(WrongHistory):
        await check_histories(monkeypatch, SEEDS)


async def test_history_is_wrong_if_a_full_page_leaves_its_prefix_unprotected(monkeypatch):
    unprotect_full_pages(monkeypatch)
    with pytest.raises(WrongHistory):
        await check_histories(monkeypatch, SEEDS)
