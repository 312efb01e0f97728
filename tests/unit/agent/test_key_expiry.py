"""How the leader searches and deletes, with a real document and a node that commits at once."""

import asyncio
import itertools
import logging
from copy import replace

import pytest

from raftq_k8s.agent import key_expiry, small_file
from raftq_k8s.agent.key_expiry import FILE, KeyExpiry
from raftq_k8s.node import key_ages
from raftq_k8s.node.errors import OutcomeUnknown, VolumeFull
from raftq_k8s.node.key_ages import KeyAges
from raftq_k8s.node.status import UNSTARTED
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.state.commands import PutKey, ReplaceDocument
from raftq_k8s.state.cow_map import FrozenMap
from raftq_k8s.state.machine import StateMachine
from tests.support.waiting import until

TERM = 7


class Node:
    raft_state = None
    document_differs = None

    def __init__(self):
        self.state = StateMachine()
        self.index = 0
        self.established = True
        self.up_to = 0
        self.reported = replace(UNSTARTED, incarnation="i0")
        self.before_commit = []
        """Commands that are committed before the next submitted one, or errors that it raises."""

    def apply(self, command):
        self.index += 1
        return self.state.document.apply(self.index, command)

    def put(self, *keys):
        for key in keys:
            self.apply(PutKey(key, b"1"))
        return self.index

    @property
    def keys(self):
        return [key for key, _ in self.state.document.items()]

    def status(self):
        return self.reported

    def leadership(self):
        return LeadershipState("leader", TERM, "a", self.established)

    async def submit(self, command, timeout_s, *, only_in):
        assert only_in == TERM
        if self.before_commit:
            if isinstance(other := self.before_commit.pop(0), Exception):
                raise other
            self.apply(other)
        return self.apply(command)


@pytest.fixture
def node():
    return Node()


@pytest.fixture
async def expiry(node, tmp_path, monkeypatch):
    def expired_up_to(*_):
        expiry.checks += 1
        return node.up_to

    monkeypatch.setattr(key_ages, "expired_up_to", expired_up_to)
    expiry = KeyExpiry(node, tmp_path, {"order/": 0.02})
    expiry.checks = 0
    running = asyncio.create_task(expiry.run())
    yield expiry
    assert not running.done()
    running.cancel()


async def several_checks(expiry):
    wanted = expiry.checks + 3
    await until(lambda: expiry.checks >= wanted, "further checks")


async def test_key_that_is_written_just_before_its_deletion_stays_and_is_not_counted(node, expiry):
    node.before_commit = [PutKey("order/b", b"1")]
    node.up_to = node.put("order/a", "order/b", "order/c")
    await until(lambda: expiry.deleted_keys, "a deletion")
    await several_checks(expiry)
    assert (node.keys, expiry.deleted_keys) == (["order/b"], 2)
    node.up_to = node.index
    await until(lambda: not node.keys, "the rewritten key to expire")


async def test_document_is_searched_again_only_when_a_key_can_be_due(node, expiry, monkeypatch):
    searches = []
    batches = FrozenMap.batches
    monkeypatch.setattr(FrozenMap, "batches", lambda *arguments: searches.append(1) or batches(*arguments))
    others = [node.put(f"other/{number}") for number in range(3)]
    young = node.put("order/a")
    for node.up_to in others:
        await several_checks(expiry)
    assert len(searches) == 1
    node.up_to = young
    await until(lambda: expiry.deleted_keys == 1, "the deletion")


@pytest.mark.parametrize(("error", "warnings"), [(OutcomeUnknown("lost"), 0), (VolumeFull("full"), 1)])
async def test_failed_deletion_is_repeated(node, expiry, caplog, error, warnings):
    node.before_commit = [error] * 3
    node.up_to = node.put("order/a")
    await until(lambda: not node.keys, "the deletion")
    assert [each.levelno for each in caplog.records].count(logging.WARNING) == warnings


@pytest.mark.parametrize(("name", "value"), [("established", False), ("document_differs", "it differs")])
async def test_member_that_may_not_serve_deletes_nothing(node, expiry, name, value):
    usual = getattr(node, name)
    setattr(node, name, value)
    node.up_to = node.put("order/a")
    await asyncio.sleep(0.05)
    assert node.keys == ["order/a"]
    setattr(node, name, usual)
    await until(lambda: not node.keys, "the deletion")


async def test_document_without_keys_is_left_alone(node, expiry):
    node.apply(ReplaceDocument(b'["order/a"]'))
    node.up_to = node.index
    await several_checks(expiry)
    assert node.state.document.whole()[0] == b'["order/a"]'


@pytest.mark.parametrize(("period_s", "pause_s"), [(3600, 512 / 2000), (0.25, 512 / (2 * 1100 / 0.25))])
async def test_deletions_are_paced_unless_the_period_needs_more(node, tmp_path, monkeypatch, period_s, pause_s):
    pauses = []

    async def sleep(seconds):
        pauses.append((seconds, len(node.keys)))

    monkeypatch.setattr(key_expiry, "time", type("Clock", (), {"monotonic": lambda: 0.0}))
    monkeypatch.setattr(key_expiry, "asyncio", type("Loop", (), {"sleep": sleep}))
    up_to = node.put(*(f"order/{number}" for number in range(1100)))
    await KeyExpiry(node, tmp_path, {"order/": period_s})._expire("order/", up_to, TERM)
    assert (pauses, node.keys) == ([(pause_s, 1100 - 512), (pause_s, 1100 - 1024)], [])


async def test_search_of_a_large_document_leaves_time_for_other_work(node, tmp_path, monkeypatch):
    clock = itertools.count()
    monkeypatch.setattr(key_expiry, "time", type("Clock", (), {"monotonic": lambda: next(clock)}))
    node.put(*(f"order/{number}" for number in range(2000)))
    search = asyncio.create_task(KeyExpiry(node, tmp_path, {"order/": 60})._expire("order/", 0, TERM))
    await asyncio.sleep(0)
    assert not search.done()
    assert await search == 1


@pytest.fixture
async def monthly(node, tmp_path, monkeypatch):
    """Runs a rule of 30 days. The ages show the document's revision at the latest call of `advance`."""
    monkeypatch.setattr(key_expiry, "_MAX_PAUSE_S", 0.01)
    monkeypatch.setattr(key_ages, "MAX_TICK_S", 0.01)
    monkeypatch.setattr(key_ages, "expired_up_to", lambda *_: node.up_to)
    monkeypatch.setattr(key_ages, "advance", lambda _, view, elapsed_s: KeyAges(index=view.revision))
    expiry = KeyExpiry(node, tmp_path, {"order/": 30 * 86400})
    running = asyncio.create_task(expiry.run())
    yield
    running.cancel()


def saved_index(folder):
    return (folder / FILE).exists() and small_file.decode((folder / FILE).read_bytes(), KeyAges).index


async def test_short_lived_process_deletes_keys_and_saves_ages_although_the_period_is_long(node, monthly, tmp_path):
    node.up_to = node.put("order/a")
    await until(lambda: not node.keys, "the deletion")
    await until(lambda: saved_index(tmp_path) == node.index, "the file")


@pytest.mark.parametrize("status", [{"incarnation": None}, {"volume_full": True}], ids=["locked", "full"])
async def test_volume_that_is_locked_or_full_is_left_alone(node, tmp_path, status):
    node.reported = replace(node.reported, **status)
    await KeyExpiry(node, tmp_path, {"order/": 60}).save()
    assert not list(tmp_path.iterdir())
