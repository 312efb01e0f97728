"""The file with the failovers that a member remembers."""

import asyncio
import os
from copy import replace

import pytest

from raftq_k8s.agent import failover_log
from raftq_k8s.agent.failover_log import FILE, FailoverLog, Remembered
from raftq_k8s.agent.small_file import MAX_BYTES, decode, encode
from raftq_k8s.node.status import Failover
from raftq_k8s.raft.membership import BootstrapRecord
from raftq_k8s.status.change_reasons import describe_change
from raftq_k8s.status.history import MAX_FAILOVERS
from tests.support.kube.fake_leadership import FakeNode
from tests.support.waiting import until

ELECTED = Failover(1000.0, "raftq-1", "raftq-0", 5, "silent", 290.0)
SEEN_AFTER_A_RESTART = Failover(1800.0, None, "raftq-0", 5, "first", 12.0)
TRANSFERRED = Failover(2000.0, "raftq-0", "raftq-2", 6, "transfer", 8.0)


class Node(FakeNode):
    def __init__(self, *seen, cluster="c"):
        super().__init__()
        self.seen = seen
        self.cluster = cluster
        self.volume_full = False

    @property
    def bootstrap_record(self):
        return BootstrapRecord(self.cluster, (), 1) if self.cluster else None

    def failovers(self):
        return self.seen

    def status(self):
        return replace(super().status(), volume_full=self.volume_full)


@pytest.fixture
def keep(tmp_path, monkeypatch):
    """Runs the log of a process until it has read the file and written what the node has seen."""
    monkeypatch.setattr(failover_log, "WRITE_DELAY_S", 0.0)

    async def keep(node, *later):
        kept = FailoverLog(node, tmp_path)
        running = asyncio.create_task(kept.run())
        await until(lambda: kept._earlier is not None, "the file to be read", every_s=0)
        node.seen += later
        running.cancel()
        await asyncio.wait([running])
        await kept.save()
        return kept.failovers()

    return keep


async def test_failovers_outlive_the_process(keep):
    await keep(Node(ELECTED))
    assert await keep(Node(SEEN_AFTER_A_RESTART)) == (ELECTED,)
    assert await keep(Node(SEEN_AFTER_A_RESTART), TRANSFERRED) == (ELECTED, TRANSFERRED)
    assert await keep(Node()) == (ELECTED, TRANSFERRED)


async def test_cause_from_a_newer_version_is_read_kept_and_shown(keep, tmp_path):
    """A new cause needs no new format only as long as this holds."""
    newer = replace(ELECTED, reason="transfer", cause="newer")
    (tmp_path / FILE).write_bytes(encode(Remembered("c", (newer,))))
    read, _ = await keep(Node(SEEN_AFTER_A_RESTART), TRANSFERRED)
    assert describe_change(read) == "handover: newer"
    assert decode((tmp_path / FILE).read_bytes(), Remembered).failovers == (newer, TRANSFERRED)


async def test_change_of_leader_is_written_while_the_process_runs(tmp_path, monkeypatch):
    monkeypatch.setattr(failover_log, "WRITE_DELAY_S", 0.0)
    node = Node()
    running = asyncio.create_task(FailoverLog(node, tmp_path).run())
    async with asyncio.timeout(30):
        node.seen = (ELECTED,)
        await node.follow(5, "raftq-0")
        await until((tmp_path / FILE).exists, "the file to be written")
    running.cancel()
    assert decode((tmp_path / FILE).read_bytes(), Remembered) == Remembered("c", (ELECTED,))


async def test_failovers_of_another_cluster_are_forgotten(keep):
    await keep(Node(ELECTED))
    assert await keep(Node(TRANSFERRED, cluster="new")) == (TRANSFERRED,)
    assert await keep(Node(cluster=None)) == ()


async def test_file_stays_small(keep, tmp_path):
    name = "n" * 63
    many = [Failover(1.7e9 + term, name, name, term, "connection-lost", 1 / 3) for term in range(10**12, 10**12 + 99)]
    assert await keep(Node(*many)) == tuple(many)
    assert await keep(Node()) == tuple(many[-MAX_FAILOVERS:])
    assert (tmp_path / FILE).stat().st_size < MAX_BYTES / 2


def damage(path):
    path.write_bytes(encode(Remembered("c", (ELECTED,))).replace(b'"term":5', b'"term":7'))


@pytest.mark.parametrize(
    "spoil",
    [
        damage,
        lambda path: path.write_bytes(b""),
        lambda path: path.write_bytes(b"\xff{"),
        lambda path: path.write_text('{"checksum": 0, "content": {"cluster": 7}}'),
        lambda path: path.write_text("[" * MAX_BYTES),
        lambda path: path.write_bytes(bytes(MAX_BYTES + 1)),
        os.mkfifo,
        lambda path: path.symlink_to("/dev/zero"),
    ],
    ids=["damaged", "empty", "binary", "foreign", "nested", "long", "pipe", "device"],
)
async def test_unusable_file_is_replaced(keep, tmp_path, spoil):
    spoil(tmp_path / FILE)
    assert await keep(Node(TRANSFERRED)) == (TRANSFERRED,)
    assert await keep(Node()) == (TRANSFERRED,)


async def test_file_that_cannot_be_written_is_reported(keep, tmp_path, caplog):
    (tmp_path / FILE).mkdir()
    assert await keep(Node(ELECTED)) == (ELECTED,)
    _, of_writing = caplog.records  # the first warning is about reading
    assert of_writing.levelname == "WARNING"
    assert str(tmp_path / FILE) in of_writing.getMessage()
    assert [each.name for each in tmp_path.iterdir()] == [FILE]


async def test_full_volume_is_left_alone(keep, tmp_path):
    node = Node(ELECTED)
    node.volume_full = True
    await keep(node)
    assert not list(tmp_path.iterdir())
