"""Applications that carry the messages of their nodes can be upgraded one process at a time."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.prerequisites import HISTORY
from tests.support.releases.event_bus_applications import EventBusApplications
from tests.support.releases.released_main import RELEASE
from tests.support.waiting import eventually

pytestmark = HISTORY.mark


@pytest.fixture
def applications(tmp_path: Path) -> Iterator[EventBusApplications]:
    started = EventBusApplications(tmp_path)
    yield started
    started.stop()
    print(started.logs())  # pytest shows them if the test has failed


def test_conditional_writes_are_forwarded_between_releases(applications: EventBusApplications) -> None:
    released, today, _ = applications.start(RELEASE), applications.start(), applications.start()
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


def test_cluster_is_upgraded_one_application_at_a_time(applications: EventBusApplications) -> None:
    names = [applications.start(RELEASE) for _ in range(3)]
    applications.bootstrap(names[0])
    applications.leader()
    document = {}
    for name in names:
        applications.upgrade(name)
        applications.leader()
        assert applications.post(name, "put-if", [name, 1, 0])["existed"] is False
        document[name] = 1
        eventually(lambda: all(status["data"] == document for status in applications.statuses().values()))
