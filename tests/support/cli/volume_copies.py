"""Volumes for the tests of `raftq salvage` and `raftq rebuild`, written from a short notation of their logs.

In the log `1:a 1:b=5 | 2: 2:-a`, term 1 sets the key `a` to 1 and `b` to 5. Term 2 has an entry that is no write, and
then deletes `a`. A snapshot has replaced the entries before `|`. With `/` in its place, they are also still in the log.
"""

import json
from contextlib import closing
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from raftq_k8s.cli.rebuild.survey import replay
from raftq_k8s.node.offline_recovery import BackupHeader, read_state
from raftq_k8s.raft.membership import BootstrapRecord, Member
from raftq_k8s.raft.messages import Entry, EntryKind
from raftq_k8s.raft.persistence import HardState, Write
from raftq_k8s.state.commands import DeleteKey, PutKey, encode
from raftq_k8s.state.machine import StateMachine
from raftq_k8s.storage.offline import copied_volume, owner_of_volume
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import MemoryVolume
from tests.support.raft.volume_contents import compaction, snapshot, write_to

DATABASE = "raftq.sqlite"
WATERMARK = "raftq.watermark"


def _entry(index, word):
    term, _, change = word.partition(":")
    key, _, value = change.partition("=")
    if not key:
        return Entry(index, int(term), EntryKind.NOOP, b"")
    command = DeleteKey(key[1:]) if key.startswith("-") else PutKey(key, (value or "1").encode())
    return Entry(index, int(term), EntryKind.COMMAND, encode(command))


def _writes(log, cluster, members, term):
    entries, compacted, state = [], [], StateMachine()
    for word in log.split():
        if word in "|/":
            last = entries[-1]
            compacted = [snapshot(last.index, b"".join(state.freeze().chunks(1000)), last.term)]
            compacted += [compaction(last.index, last.term)] if word == "|" else []
        else:
            entries.append(entry := _entry(len(entries) + 1, word))
            if entry.kind == EntryKind.COMMAND:
                state.apply(entry.index, entry.command)
    record = BootstrapRecord(cluster, tuple(Member(each, f"volume-of-{each}") for each in members), 1)
    hard_state = HardState(max([term, *(each.term for each in entries)]))
    return [Write(bootstrap_record=record, hard_state=hard_state, entries=tuple(entries)), *compacted]


def _replay_log(name, log, cluster):
    volume = MemoryVolume("m-0")
    volume.open()
    write_to(volume, *_writes(log, cluster, ["m-0"], 1))
    return replay(name, volume)


def memory_copy(name, log, cluster="old"):
    """Return what `replay` makes of a volume with this log."""
    return _replay_log(name, log, cluster)[0]


def backup_of(log, cluster="old"):
    """Return the backup file of a member with this log."""
    copy, state = _replay_log("backup", log, cluster)
    header = BackupHeader(cluster, copy.last_index, copy.last_term)
    return b"".join([header.encode(), *state.freeze(for_backup=True).chunks(1000)])


def read_files(folder):
    """Return the contents of all files below `folder`, by their relative paths."""
    return {str(each.relative_to(folder)): each.read_bytes() for each in sorted(folder.rglob("*")) if each.is_file()}


@cache
def _files_of(member, log, cluster, members, term):
    with TemporaryDirectory() as folder:
        with closing(SqliteVolume(folder, member, reserve_bytes=0)) as volume:
            volume.open()
            write_to(volume, *_writes(log, cluster, members, term))
        return read_files(Path(folder))


def write_volume(folder, member, log, *, cluster="old", members=(), term=1):
    """Put the files of a stopped agent into `folder`, and return it. `members` are the cluster's voters."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, content in _files_of(member, log, cluster, tuple(members) or (member,), term).items():
        (folder / name).write_bytes(content)
    return folder


def _own_volume(folder):
    return closing(SqliteVolume(folder, owner_of_volume(folder).member, reserve_bytes=0))


def append_write(folder, key):
    """Add a write of `key` to the log of a volume, as its agent would."""
    with _own_volume(folder) as volume:
        restored = volume.open()
        index = restored.entries[-1].index if restored.entries else restored.base
        term = max(restored.hard_state.term, restored.bootstrap_record.first_term)
        write_to(volume, Write(hard_state=HardState(term), entries=(_entry(index + 1, f"{term}:{key}"),)))


def lose_last_write(folder):
    """Make the database end before its watermark, as when the files of a running agent are copied one by one."""
    database = (folder / DATABASE).read_bytes()
    append_write(folder, "lost")
    (folder / DATABASE).write_bytes(database)


def tear_copy(folder):
    """Give the database a `-wal` file from after a checkpoint that it has missed, as a file-system backup can."""
    database = (folder / DATABASE).read_bytes()
    for number in range(40):  # each write fills a page, and is checkpointed
        append_write(folder, f"missed{number}={'1' * 3000}")
    with _own_volume(folder) as volume:
        last = volume.open().entries[-1]
        write_to(volume, Write(entries=(_entry(last.index + 1, f"{last.term}:latest={'1' * 3000}"),)))
        log = (folder / f"{DATABASE}-wal").read_bytes()
    (folder / DATABASE).write_bytes(database)
    (folder / f"{DATABASE}-wal").write_bytes(log)


def damage_database(folder):
    """Change one byte of the last command that sets a key."""
    content = bytearray((folder / DATABASE).read_bytes())
    content[content.rindex(encode(PutKey("a", b"1"))[:5]) + 2] ^= 1
    (folder / DATABASE).write_bytes(content)


class Stored(NamedTuple):
    cluster: str
    voters: frozenset[str]
    term: int
    revision: int
    document: dict


_STORED = {}


def read_volume(folder):
    """Return what an agent would start with, or `None` if the volume is empty. No file changes."""
    if not (folder / DATABASE).exists():
        return None
    files = tuple(each.read_bytes() for each in sorted(folder.glob(f"{DATABASE}*")))
    if files not in _STORED:
        with copied_volume(folder) as copy, _own_volume(copy) as volume:
            restored = volume.open()
            text, revision = read_state(volume, restored).document.whole()
        record = restored.bootstrap_record
        voters = frozenset(each.name for each in record.members)
        term = max(record.first_term, restored.hard_state.term)
        _STORED[files] = Stored(record.cluster, voters, term, revision, json.loads(text))
    return _STORED[files]
