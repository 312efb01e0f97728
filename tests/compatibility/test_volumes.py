"""What any release stored opens whole, and the latest release opens what this release stores."""

import json
import sys
from asyncio.subprocess import PIPE

import pytest

from raftq_k8s import Raftq, RaftqOptions
from raftq_k8s.node.offline_recovery import read_backup, verify_backup
from raftq_k8s.state import commands
from raftq_k8s.state.machine import SnapshotDamaged
from raftq_k8s.storage.offline import inspect_volume
from raftq_k8s.storage.sqlite import SqliteVolume
from tests.support import processes
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE, variables_of
from tests.support.releases.stored_data import KEYS, MEMBER, STORED, WRITERS, since, unpack_volume

WITH_SESSION = ("8fbebe1", "530d61d", *since("dc6910b"))
"""Mains whose volume holds a session."""
FORMATS = dict.fromkeys(WRITERS, 2) | {"8fbebe1": 1}
"""Of the volumes."""

READ = """
import asyncio, json, sys
from pathlib import Path
from raftq_k8s import Raftq, RaftqOptions
from raftq_k8s.storage.sqlite import SqliteVolume

async def main():
    node = Raftq(RaftqOptions(), volume=SqliteVolume(Path(sys.argv[1]), sys.argv[2], reserve_bytes=0))
    await node.dispatch("serviceStarted", {"node": {"id": sys.argv[2], "time": 1}})
    await node.read(60)
    print(json.dumps(node.get_data()))
    await node.destroy()

asyncio.run(main())
"""


async def opened(directory):
    node = Raftq(RaftqOptions(), volume=SqliteVolume(directory, MEMBER, reserve_bytes=0))
    await node.dispatch("serviceStarted", {"node": {"id": MEMBER, "time": 1}})
    await node.read(60)
    return node


def test_every_stored_sample_is_tested_and_the_latest_release_has_samples():
    patterns = ("volume-{}.tar.xz", "persisted-{}.json", "backup-{}.raftq")
    assert {file.name for file in STORED.iterdir()} == {each.format(main) for each in patterns for main in WRITERS}
    assert WRITERS[-1] == RELEASE


@pytest.mark.parametrize("main", WRITERS)
async def test_volume_of_released_main_opens_whole(main, tmp_path):
    node = await opened(unpack_volume(main, tmp_path))
    assert node.get_data() == KEYS
    assert node.state.paused == "fixture"
    assert len(node.state.sessions) == (main in WITH_SESSION)
    await node.destroy()


@pytest.mark.parametrize("main", since("d7d610c"))
async def test_volume_records_the_singleton_that_may_still_run(main, tmp_path):
    node = await opened(unpack_volume(main, tmp_path))
    (holder,) = node.state.elections.holders.values()
    assert (holder.election, holder.token) == ("jobs", 1 << 20)
    assert node.state.elections.latest_token == 1 << 20
    await node.destroy()


@pytest.mark.parametrize("main", WITH_SESSION)
async def test_session_of_released_main_answers_a_repeated_command_as_before(main, tmp_path):
    node = await opened(unpack_volume(main, tmp_path))
    command = commands.SessionCommand(2, 1, commands.encode(commands.PutKeyIf("no", b"1", 7)))
    reply = await node.submit(command, 60)
    assert reply == commands.RevisionMismatch(3, 0)
    assert "no" not in node.get_data()
    await node.destroy()


@pytest.mark.parametrize("main", WRITERS)
def test_inspection_reads_a_volume_of_a_released_main_and_leaves_it(main, tmp_path):
    files = {path.name: path.read_bytes() for path in unpack_volume(main, tmp_path).iterdir()}
    report = inspect_volume(tmp_path)
    assert report.problems == []
    assert report.member == MEMBER
    assert report.format == FORMATS[main]
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == files


@pytest.mark.parametrize("main", [WRITERS[0], RELEASE], ids=["format 1", "format 2"])
@HISTORY.mark
async def test_released_main_opens_what_this_release_wrote(main, tmp_path):
    node = await opened(unpack_volume(main, tmp_path))
    await node.submit(commands.PutKey("today", b"2"), 60)
    await node.destroy()
    program = await processes.create_subprocess_exec(
        sys.executable, "-c", READ, tmp_path, MEMBER, env=variables_of(RELEASE), stdout=PIPE
    )
    output, _ = await program.communicate()
    assert json.loads(output) == KEYS | {"today": 2}


@pytest.mark.parametrize("main", WRITERS)
async def test_persisted_state_of_released_main_is_restored_whole(main):
    class Store:
        text = (STORED / f"persisted-{main}.json").read_text()

        async def persist(self, node, data):
            self.text = json.dumps(data)

        async def restore(self, node):
            return json.loads(self.text)

    node = Raftq(RaftqOptions(persist_agent=Store()))
    await node.dispatch("serviceStarted", {"node": {"id": MEMBER, "time": 1}})
    await node.read(60)
    assert node.get_data() == KEYS
    assert node.state.paused == "fixture"
    assert len(node.state.sessions) == 1
    await node.destroy()


@pytest.mark.parametrize("main", WRITERS)
def test_backup_of_released_main_is_read_whole(main):
    verify_backup(STORED / f"backup-{main}.raftq")
    header, state = read_backup(STORED / f"backup-{main}.raftq")
    assert (header.index, header.term) == (33, 1)
    assert json.loads(state.document.whole()[0]) == KEYS
    assert len(state.sessions) == 1


@pytest.mark.parametrize("main", WRITERS)
@pytest.mark.slow
def test_backup_with_one_damaged_byte_is_refused(main, tmp_path):
    content = (STORED / f"backup-{main}.raftq").read_bytes()
    damaged = tmp_path / "damaged.raftq"
    for position in range(content.index(b"\n") + 1, len(content)):
        damaged.write_bytes(content[:position] + bytes([content[position] ^ 1]) + content[position + 1 :])
        with pytest.raises(SnapshotDamaged) as raised:
            read_backup(damaged)
        assert isinstance(raised.value.__cause__, SnapshotDamaged), "the damage is in the state, not in the first line"
