"""Applications that carry the messages of their nodes can be upgraded one process at a time.

The files in `event_bus/` hold messages as the released mains encoded them. Lines are added to them, but never changed
or removed: nodes of those mains still send such messages, and read nothing else. A main without a file encoded them
as the main before it did.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import pytest

from raftq_k8s import RaftNode
from raftq_k8s.eventbus.codec import EventBusMessage, decode, encode
from raftq_k8s.node.transport import ForwardResponse, ProposalOutcome
from raftq_k8s.raft.types import Term
from tests.support.releases.event_bus_applications import EventBusApplications
from tests.support.releases.event_bus_messages import MESSAGES, B, sender_of
from tests.support.releases.records import record_of
from tests.support.releases.released_main import RELEASED, in_clusters
from tests.support.waiting import eventually

FIRST_RELEASE = "8fbebe1"
RECORD = "event_bus/{}.jsonl"
WITH_OWN_RECORD = [main for main in RELEASED if record_of(main, RECORD).stem == main]


def stored_messages(main: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in record_of(main, RECORD).read_text().splitlines()]


STORED = [
    pytest.param(main, stored, id=f"{main}: {stored['name']}")
    for main in WITH_OWN_RECORD
    for stored in stored_messages(main)
]


@pytest.mark.parametrize("main", WITH_OWN_RECORD)
def test_every_kind_of_message_and_outcome_is_stored(main: str) -> None:
    messages = [MESSAGES[stored["name"]] for stored in stored_messages(main)]
    assert {type(message) for message in messages} == {*get_args(EventBusMessage)}
    outcomes = {type(message.outcome) for message in messages if isinstance(message, ForwardResponse)}
    assert outcomes == {*get_args(ProposalOutcome)}


@pytest.mark.parametrize(("main", "stored"), STORED)
def test_message_of_a_released_main_is_understood(main: str, stored: dict[str, Any]) -> None:
    message = MESSAGES[stored["name"]]
    assert decode(stored["event"], stored["payload"]) == (sender_of(message), B, message)


@pytest.mark.parametrize(("main", "stored"), STORED)
def test_message_to_a_released_main_is_what_that_main_would_send(main: str, stored: dict[str, Any]) -> None:
    message = MESSAGES[stored["name"]]
    earlier = main == FIRST_RELEASE
    event, payload = encode(sender_of(message), message, Term(5), RaftNode(B, 1234), 200.0, earlier=earlier)
    if earlier:
        assert payload.pop("readsMessage") is True  # the first release ignores this field
    assert (event, json.loads(json.dumps(payload))) == (stored["event"], stored["payload"])


@pytest.fixture
def applications(tmp_path: Path) -> Iterator[EventBusApplications]:
    started = EventBusApplications(tmp_path)
    yield started
    started.stop()
    print(started.logs())  # pytest shows them if the test has failed


@pytest.mark.parametrize("main", in_clusters())
def test_conditional_writes_are_forwarded_between_releases(main: str, applications: EventBusApplications) -> None:
    released, today, _ = applications.start(main), applications.start(), applications.start()
    applications.bootstrap(released)
    for leader, follower in ((released, today), (today, released)):
        applications.lead(leader)
        key = f"written by {follower}"
        first = applications.post(follower, "put-if", [key, 1, 0])
        assert first == {"revision": first["revision"], "existed": False}
        mismatch = applications.post(follower, "put-if", [key, 2, 0])
        assert mismatch == {"revision": mismatch["revision"], "found": first["revision"], "condition": 0}
        second = applications.post(follower, "put-if", [key, 3, first["revision"]])
        assert second == {"revision": second["revision"], "existed": True}
    expected = {f"written by {today}": 3, f"written by {released}": 3}
    eventually(lambda: all(status["data"] == expected for status in applications.statuses().values()))


@pytest.mark.parametrize("main", in_clusters())
def test_cluster_is_upgraded_one_application_at_a_time(main: str, applications: EventBusApplications) -> None:
    names = [applications.start(main) for _ in range(3)]
    applications.bootstrap(names[0])
    applications.leader()
    document = {}
    for name in names:
        applications.upgrade(name)
        applications.leader()
        assert applications.post(name, "put-if", [name, 1, 0])["existed"] is False
        document[name] = 1
        eventually(lambda: all(status["data"] == document for status in applications.statuses().values()))
