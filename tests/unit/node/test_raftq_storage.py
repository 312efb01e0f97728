"""Raftq on a faulty disk, and with a persist agent."""

import asyncio
import json
import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftq_k8s import PutKey, RaftNode, Raftq, RaftqOptions
from raftq_k8s.node.errors import OutcomeUnknown, VolumeFull
from raftq_k8s.raft.types import MemberId
from raftq_k8s.storage import sqlite
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import DiskFull, MemoryVolume, VolumeUnusable, WriteFailed
from tests.support.fake_time import clock, in_fake_time
from tests.support.raft.faulty_disk import FaultyDisk, corrupt, remove_volume
from tests.support.raft.library_network import JsonStore, LibraryNetwork
from tests.support.waiting import until

RESERVE = 1 << 20
JUST_ME = {"node": {"id": "a", "time": 1}}


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> FaultyDisk:
    monkeypatch.setattr(sqlite, "SPACE_CHECK_S", 0.01)
    return FaultyDisk(monkeypatch)


def node(directory: Path) -> Raftq:
    volume = SqliteVolume(directory, MemberId("a"), reserve_bytes=RESERVE)
    return Raftq(RaftqOptions(bootstrap=True), volume=volume, clock=clock)


async def leading(directory: Path) -> Raftq:
    raft = node(directory)
    await raft.dispatch("serviceStarted", JUST_ME)
    await until(lambda: raft.leadership().established)
    return raft


async def refused_as_full(raft: Raftq, data: Any) -> bool:
    try:
        await raft.dispatch("replicateData", data)
    except VolumeFull:
        return True
    return False


@pytest.mark.parametrize("fault", ["broken", "read_only"])
async def test_53_disk_error_stops_the_node_and_keeps_acknowledged_data(
    tmp_path: Path, disk: FaultyDisk, fault: str
) -> None:
    raft = await leading(tmp_path)
    await raft.dispatch("replicateData", {"colour": "blue"})
    setattr(disk, fault, True)
    with pytest.raises(OutcomeUnknown):
        await raft.dispatch("replicateData", {"colour": "red"})
    with pytest.raises(WriteFailed) as raised:
        await raft.failure
    assert raised.type is WriteFailed
    assert isinstance(raised.value.__cause__, sqlite3.Error | OSError)  # the log or the watermark, whichever is first
    assert (raft.get_leader(), raft.leadership().role) == (None, "follower")
    setattr(disk, fault, False)
    await raft.destroy()

    again = await leading(tmp_path)
    assert again.get_data() == {"colour": "blue"}
    await again.destroy()


async def test_53_slow_disk_delays_acknowledgements(tmp_path: Path, disk: FaultyDisk) -> None:
    raft = await leading(tmp_path)
    disk.stall()
    replicating = asyncio.create_task(raft.dispatch("replicateData", {"colour": "blue"}))
    done, _ = await asyncio.wait({replicating}, timeout=0.2)
    assert not done
    assert raft.get_data() == {}
    disk.resume()
    await replicating
    assert raft.get_data() == {"colour": "blue"}
    await raft.destroy()


async def test_53_full_disk_rejects_writes_until_space_is_freed(tmp_path: Path, disk: FaultyDisk) -> None:
    raft = await leading(tmp_path)
    disk.free_bytes = 0
    await raft.dispatch("replicateData", {"colour": "blue"})  # uses the freed space
    await until(lambda: raft.status().volume_full)
    assert await refused_as_full(raft, {"colour": "red"})
    assert (raft.get_role(), raft.get_data()) == (3, {"colour": "blue"})
    disk.free_bytes = 10 * RESERVE
    await until(lambda: not raft.status().volume_full)
    await raft.dispatch("replicateData", {"colour": "green"})
    await raft.destroy()


async def test_53_exhausted_reserve_stops_the_node(tmp_path: Path, disk: FaultyDisk) -> None:
    raft = await leading(tmp_path)
    disk.free_bytes = -RESERVE
    with pytest.raises(OutcomeUnknown):
        await raft.dispatch("replicateData", {"colour": "blue"})
    with pytest.raises(DiskFull):
        await raft.failure
    assert raft.get_leader() is None
    await raft.destroy()


async def test_53_damaged_or_missing_volume_prevents_the_start(tmp_path: Path, snapshot: Callable[..., None]) -> None:
    directory = tmp_path / "volume"
    await asyncio.to_thread(directory.mkdir)
    raft = await leading(directory)
    await raft.dispatch("replicateData", {"colour": "blue"})
    await raft.destroy()
    corrupt(directory, 12286)
    with pytest.raises(VolumeUnusable, match=r"raftq\.sqlite"):
        await node(directory).dispatch("serviceStarted", JUST_ME)
    remove_volume(directory)
    with pytest.raises(VolumeUnusable) as raised:
        await node(directory).dispatch("serviceStarted", JUST_ME)
    snapshot(str(raised.value), {str(tmp_path): "TMP"})


class Agent:
    def __init__(self) -> None:
        self.texts: dict[str, str] = {}
        self.failure: Exception | None = None
        self.longest = 0

    async def persist(self, node: RaftNode, data: Any) -> None:
        await asyncio.sleep(0)
        if self.failure is not None:
            raise self.failure
        self.texts[node.id] = json.dumps(data)
        self.longest = max(self.longest, len(self.texts[node.id]))

    async def restore(self, node: RaftNode) -> Any:
        if self.failure is not None:
            raise self.failure
        text = self.texts.get(node.id)
        return None if text is None else json.loads(text)


def with_agent(agent: Agent) -> Raftq:
    return Raftq(RaftqOptions(bootstrap=True, persist_agent=agent), clock=clock)


async def start_leader(raft: Raftq) -> Raftq:
    await raft.dispatch("serviceStarted", JUST_ME)
    await until(lambda: raft.leadership().established)
    return raft


async def test_replicated_data_survives_a_crash() -> None:
    agent = Agent()
    raft = await start_leader(with_agent(agent))
    await raft.dispatch("replicateData", {"colour": "blue"})
    term = raft.leadership().term
    persisted = dict(agent.texts)
    await raft.destroy()
    agent.texts = persisted  # as after a kill

    again = await start_leader(with_agent(agent))
    assert again.get_data() == {"colour": "blue"}
    assert again.leadership().term > term
    await again.destroy()


async def test_persisted_state_stays_small() -> None:
    agent = Agent()
    raft = await start_leader(with_agent(agent))
    for number in range(400):
        await raft.dispatch("replicateData", {"number": number, "filling": "x" * 1000})
    assert agent.longest < 250_000
    await raft.destroy()
    again = await start_leader(with_agent(agent))
    assert again.get_data()["number"] == 399
    await again.destroy()


async def test_unreadable_persisted_state_prevents_the_start() -> None:
    agent = Agent()
    agent.failure = ValueError("the file is torn")
    raft = with_agent(agent)
    with pytest.raises(VolumeUnusable, match="the file is torn"):
        await raft.dispatch("serviceStarted", JUST_ME)
    agent.failure = None
    await start_leader(raft)  # it can be started again
    await raft.destroy()


async def test_failure_to_persist_stops_the_node() -> None:
    agent = Agent()
    raft = await start_leader(with_agent(agent))
    agent.failure = OSError(5, "Input/output error")
    with pytest.raises(OutcomeUnknown):
        await raft.dispatch("replicateData", {"colour": "red"})
    with pytest.raises(Exception, match="Input/output error"):
        await raft.failure
    assert raft.get_leader() is None
    await raft.destroy()


def test_volume_and_persist_agent_exclude_each_other(snapshot: Callable[..., None]) -> None:
    with pytest.raises(ValueError) as raised:  # noqa: PT011
        Raftq(RaftqOptions(persist_agent=Agent()), volume=MemoryVolume(MemberId("a")))
    snapshot(str(raised.value))


async def replicated(network, data):
    leader = await network.leader()
    await leader.dispatch("replicateData", leader.get_data() | data)
    await until(lambda: all(each.get_data() == data and each.status().caught_up for each in network.nodes.values()))


@in_fake_time
async def test_state_in_a_persist_agent_never_counts_as_rolled_back() -> None:
    async with LibraryNetwork(store=JsonStore()) as network:
        for number, names in enumerate(["a", "b", "c", "ab", "abc", "c", "b", "a"] * 3):
            await replicated(network, {"number": number})
            await network.restart(names)
        await replicated(network, {"number": "last"})
        assert [each.status().fenced for each in network.nodes.values()] == [None] * 3


@in_fake_time
async def test_node_with_state_from_another_history_stops_and_says_what_to_do(caplog: pytest.LogCaptureFixture) -> None:
    store = JsonStore()
    async with LibraryNetwork(store=store) as network:
        await replicated(network, {"colour": "red"})
        await until(lambda: all(len(each.status().voters) == 3 for each in network.nodes.values()))
        older = dict(store.texts)
        leader = await network.leader()
        while not network.nodes["c"].status().snapshot_index:
            await asyncio.gather(*(leader.submit(PutKey("colour", b"%d" % number), 5) for number in range(50)))
        await replicated(network, {"colour": "green"})
        await asyncio.gather(*map(network.stop, "abc"))
        store.texts.update(a=older["a"], b=older["b"])
        await asyncio.gather(*map(network.start, "ab"))
        await replicated(network, {"colour": "blue"})
        late = await network.start("c")
        await until(lambda: late.status().fenced == "rolled-back")
        assert not late.status().caught_up
        assert [each.message for each in caplog.records if each.levelname == "ERROR"] == [late.status().waiting_for]
