"""Volumes of each kind, for tests of what they have in common."""

import re
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftq_k8s.raft.persistence import Write
from raftq_k8s.release import release
from raftq_k8s.storage.database import Database
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import MemoryVolume, Volume
from tests.support.raft.volume_contents import MEMBER, chunk, compaction, log, metadata


@pytest.fixture
def message_snapshot(snapshot: Callable[..., None], tmp_path: Path) -> Callable[..., None]:
    """Return a function that compares an error or a text with its snapshot, whatever the folder and release are.

    With `numbers=False` it also ignores numbers, for those that depend on the machine or on timing.
    """

    def compare(message: object, *, numbers: bool = True) -> None:
        text = str(message).replace(str(tmp_path), "TMP").replace(release(), "RELEASE")
        snapshot(text if numbers else re.sub(r"\d+(, \d+)*", "N", text))

    return compare


@pytest.fixture(params=["memory", "sqlite"])
def create_volume(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[], Volume]:
    """Function that opens the same volume each time, like another process would."""
    if request.param == "sqlite":
        return lambda: SqliteVolume(tmp_path, MEMBER)
    volume = MemoryVolume(MEMBER)
    return lambda: volume


@pytest.fixture
def volume(create_volume: Callable[[], Volume]) -> Iterator[Volume]:
    with closing(create_volume()) as volume:
        volume.open()
        yield volume


@pytest.fixture
def volume_with_garbage(tmp_path: Path) -> Path:
    """A closed volume with 50 obsolete rows of the log and an old snapshot of 20 chunks."""
    dropped = [chunk(40, at, b"x") for at in range(20)]
    snapshot = [chunk(50, at, b"y") for at in range(30)]
    store = Database(tmp_path, MEMBER)
    store.restore()
    logs = [log(at, at) for at in range(1, 61)]
    for each in [*logs, *dropped, *snapshot, Write(finalized_snapshot=metadata(50, b"y" * 30)), compaction(50)]:
        store.commit([each])
    store.close()
    return tmp_path
