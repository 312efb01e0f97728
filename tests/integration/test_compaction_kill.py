"""A node on a real disk is killed while it takes snapshots and compacts its log.

This file is also the program that is killed.
"""

import asyncio
import subprocess
import sys
from pathlib import Path

import msgspec

from raftq_k8s import Raftq, RaftqOptions
from raftq_k8s.node.snapshots import SnapshotBounds
from raftq_k8s.raft.types import MemberId
from raftq_k8s.state.commands import PutKey
from raftq_k8s.storage.sqlite import SqliteVolume
from tests.support import processes

WRITES = 4000
LAST = 1 << 30
KEYS = 150
CONCURRENT_WRITES = 50
SMALL_SNAPSHOTS = SnapshotBounds(after_entries=200, chunk_bytes=2048)


async def started(directory: Path) -> Raftq:
    raft = Raftq(
        RaftqOptions(heartbeat=20, minimum_election_time=50, maximum_election_time=100, bootstrap=True),
        volume=SqliteVolume(directory, MemberId("a")),
        snapshots=SMALL_SNAPSHOTS,
    )
    await raft.dispatch("serviceStarted", {"node": {"id": "a", "time": 1}})
    while not raft.leadership().established:
        await raft.next_leadership(raft.leadership())
    return raft


async def write_forever(directory: Path) -> None:
    """Print the number of each acknowledged write."""
    raft = await started(directory)
    free = asyncio.Semaphore(CONCURRENT_WRITES)

    async def put(number: int) -> None:
        async with free:
            await raft.submit(PutKey(f"key{number % KEYS}", b'"%d %s"' % (number, b"x" * 200)), timeout_s=30)
        print(number, flush=True)

    number = 0
    while True:
        await asyncio.gather(*(put(number + ahead) for ahead in range(CONCURRENT_WRITES)))
        number += CONCURRENT_WRITES


async def restored_state(directory: Path) -> tuple[dict[str, str], int, int]:
    """The document, the base of the log, and the index of the snapshot."""
    raft = await started(directory)
    await raft.submit(PutKey("key0", b'"%d"' % LAST), timeout_s=30)  # once it is applied, everything before it is
    status = raft.status()
    text, _ = raft.state.document.whole()
    await raft.destroy()
    return msgspec.json.decode(text, type=dict[str, str]), status.base_index, status.snapshot_index


def test_sigkill_after_compaction_loses_no_acknowledged_write(tmp_path: Path) -> None:
    acknowledged: set[int] = set()
    with processes.Popen(
        [sys.executable, __file__, tmp_path], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        for line in process.stdout:
            acknowledged.add(int(line))
            if len(acknowledged) == WRITES:
                process.kill()
        assert len(acknowledged) >= WRITES, process.stderr.read()
    latest = {f"key{number % KEYS}": number for number in sorted(acknowledged)}
    document, base, snapshot = asyncio.run(restored_state(tmp_path))
    restored = {key: int(value.split()[0]) for key, value in document.items()}
    assert 0 < base <= snapshot
    assert restored.keys() == latest.keys()
    assert all(latest[key] <= restored[key] for key in restored)


if __name__ == "__main__":
    asyncio.run(write_forever(Path(sys.argv[1])))
