"""The ledger distinguishes lost and duplicate puts from those with an unknown outcome."""

import asyncio
import json
from typing import NamedTuple

import pytest

from raftq_k8s.cli.demo.workload import Ledger, audit, first_accepting_agent
from raftq_k8s.client.http import HttpResponse, NoResponse, RequestNotSent


class Entry(NamedTuple):
    value: int
    revision: int


class FakeAgent:
    """A fake agent with a document. `fails_with` lists the errors or HTTP statuses for the next puts."""

    name = "raftq-0"

    def __init__(self):
        self.document = {}
        self.revision = 0
        self.fails_with = []

    def apply(self, key, value):
        self.revision += 1
        existed = key in self.document
        self.document[key] = Entry(value, self.revision)
        return existed

    async def request(self, method, path, body=None, timeout_s=5.0):
        await asyncio.sleep(0)
        if method == "GET":
            keys = {key: entry._asdict() for key, entry in self.document.items()}
            return HttpResponse("http://raftq-0", 200, {}, json.dumps({"keys": keys}).encode())
        if self.fails_with:
            failure = self.fails_with.pop(0)
            if isinstance(failure, Exception):
                raise failure
            return HttpResponse("http://raftq-0", failure, {}, b"")
        existed = self.apply(path.removeprefix("/v1/data/"), int(body))
        return HttpResponse("http://raftq-0", 200 if existed else 201, {"etag": f'"{self.revision}"'}, b"")


@pytest.fixture
def member():
    return FakeAgent()


@pytest.fixture
def ledger():
    return Ledger()


async def puts(member, ledger, count):
    return [await ledger.put(member) for _ in range(count)]


async def test_every_put_has_its_own_key(member, ledger):
    assert await puts(member, ledger, 3) == [True, True, True]
    assert list(ledger.acknowledged) == list(member.document)
    assert len(member.document) == 3


@pytest.mark.parametrize("failure", [RequestNotSent("no"), 503, 429])
async def test_put_that_was_not_executed_counts_as_rejected(member, ledger, failure):
    member.fails_with = [failure]
    assert await puts(member, ledger, 2) == [False, True]
    assert (ledger.rejected, ledger.unknown) == (1, 0)


@pytest.mark.parametrize("failure", [NoResponse("gone"), 504])
async def test_put_with_unknown_outcome_is_not_repeated(member, ledger, failure):
    member.fails_with = [failure]
    assert await puts(member, ledger, 2) == [False, True]
    assert (ledger.rejected, ledger.unknown) == (0, 1)
    assert len(set(ledger.sent)) == 2


async def test_audit_of_complete_document_finds_nothing(member, ledger):
    await puts(member, ledger, 40)
    findings = await audit([member], ledger)
    assert (findings.lost, findings.duplicates) == (set(), set())


async def test_unknown_put_may_be_present_or_not(member, ledger):
    member.fails_with = [504, 504]
    await puts(member, ledger, 3)
    member.apply(next(iter(ledger.sent)), 1)
    findings = await audit([member], ledger)
    assert (findings.lost, findings.duplicates) == (set(), set())


async def test_missing_acknowledged_put_is_lost(member, ledger):
    await puts(member, ledger, 3)
    key, _ = member.document.popitem()
    assert (await audit([member], ledger)).lost == {key}


async def test_acknowledged_put_with_another_value_is_lost(member, ledger):
    await puts(member, ledger, 3)
    key = next(iter(member.document))
    member.document[key] = member.document[key]._replace(value=-1)
    assert (await audit([member], ledger)).lost == {key}


async def test_put_applied_twice_has_a_later_revision(member, ledger):
    await puts(member, ledger, 3)
    key = next(iter(member.document))
    member.apply(key, ledger.sent[key])
    findings = await audit([member], ledger)
    assert (findings.lost, findings.duplicates) == (set(), {key})


async def test_put_that_finds_its_key_present_is_a_duplicate(member, ledger):
    member.apply("put-0000001", 1)
    await puts(member, ledger, 1)
    assert (await audit([member], ledger)).duplicates == {"put-0000001"}


async def test_first_accepting_agent_is_returned(ledger):
    slow, quick = FakeAgent(), FakeAgent()
    slow.fails_with = [503] * 1000
    quick.fails_with = [503, 503]
    assert await first_accepting_agent([slow, quick], ledger, 5.0) is quick


async def test_first_accepting_agent_is_none_after_timeout(member, ledger):
    member.fails_with = [503] * 10_000
    assert await first_accepting_agent([member], ledger, 0.05) is None
