"""Recovery from a lost quorum: when it is rejected, and what is done to the volume."""

from collections.abc import Callable
from contextlib import closing
from copy import replace
from pathlib import Path
from typing import cast

import pytest

from raftq_k8s.agent import recovery
from raftq_k8s.agent.process import RecentLog, RestartWork
from raftq_k8s.agent.recovery import LEADERLESS_ELECTION_TIMEOUTS, LocalAgentOperations
from raftq_k8s.agent.startup_tasks import FencedVolume, read_join_restriction, write_fenced_volume
from raftq_k8s.api.agent import OperationRefused
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import UNSTARTED, NodeStatus
from raftq_k8s.raft.membership import BootstrapRecord
from raftq_k8s.raft.membership import Member as Voter
from raftq_k8s.raft.persistence import Write
from raftq_k8s.raft.types import ClusterId, MemberId, Term
from raftq_k8s.storage.sqlite import SqliteVolume

HERE, NEW = ClusterId("7f3c"), ClusterId("91ab")
ME = MemberId("raftq-0")
ELECTION_TIMEOUT = 500.0

LEADERLESS = replace(
    UNSTARTED,
    member=ME,
    cluster=HERE,
    waiting_for=None,
    term=Term(3),
    caught_up=True,
    leaderless_ms=LEADERLESS_ELECTION_TIMEOUTS * ELECTION_TIMEOUT,
    voters=(ME, MemberId("raftq-1"), MemberId("raftq-2")),
)
LED = replace(LEADERLESS, leader=MemberId("raftq-1"), leaderless_ms=0.0)


def files(data: Path) -> list[Path]:
    return list(data.iterdir())


class Member:
    """Operations on a node with a given status. `work` is what was requested for the restart."""

    def __init__(self, status: NodeStatus, data: Path = Path("nowhere")) -> None:
        self._status = status
        self.document_differs = None
        self.work: list[RestartWork] = []
        self.operations = LocalAgentOperations(
            cast(Raftq, self),
            data,
            ME,
            ELECTION_TIMEOUT,
            request_restart=self._request_restart,
            begin_shutdown=print,
            settings={},
            recent_log=RecentLog(),
        )

    def status(self) -> NodeStatus:
        return self._status

    def become(self, status: NodeStatus) -> None:
        self._status = status

    def _request_restart(self, work: RestartWork) -> bool:
        self.work.append(work)
        return len(self.work) == 1


@pytest.mark.parametrize(
    "status",
    [
        pytest.param(replace(LEADERLESS, cluster=ClusterId("other")), id="other cluster"),
        pytest.param(replace(LEADERLESS, cluster=None), id="blank"),
        pytest.param(LED, id="led"),
        pytest.param(replace(LEADERLESS, leaderless_ms=LEADERLESS.leaderless_ms - 1), id="too early"),
        pytest.param(replace(LEADERLESS, voters=(MemberId("raftq-1"),)), id="removed"),
        pytest.param(replace(LEADERLESS, waiting_for="raftq-1 continues this cluster"), id="waiting"),
        pytest.param(replace(LEADERLESS, passes_on_log=True), id="passes on its log"),
    ],
)
def test_recovery_is_rejected_while_there_may_be_a_quorum(status: NodeStatus, snapshot: Callable[..., None]) -> None:
    member = Member(status)
    with pytest.raises(OperationRefused) as refusal:
        member.operations.recover(HERE)
    snapshot(str(refusal.value))
    assert member.work == []


@pytest.mark.parametrize("status", [replace(LEADERLESS, cluster=NEW), LED], ids=["joined", "led"])
def test_join_is_rejected_while_the_own_cluster_may_have_a_leader(
    status: NodeStatus, snapshot: Callable[..., None]
) -> None:
    member = Member(status)
    with pytest.raises(OperationRefused) as refusal:
        member.operations.join(NEW)
    snapshot(str(refusal.value))
    assert member.work == []


def test_member_whose_document_differs_can_be_recovered():
    member = Member(replace(LEADERLESS, waiting_for="its document differs"))
    member.document_differs = "its document differs"

    member.operations.recover(HERE)

    assert len(member.work) == 1


def test_each_recovery_creates_another_cluster_id() -> None:
    clusters = {Member(LEADERLESS).operations.recover(HERE) for _ in range(3)}
    assert len(clusters) == 3
    assert HERE not in clusters


def test_recovery_deletes_the_fencing_record(tmp_path: Path) -> None:
    with closing(SqliteVolume(tmp_path, ME)) as volume:
        incarnation = volume.open().incarnation
        volume.write(Write(bootstrap_record=BootstrapRecord(HERE, (Voter(ME, incarnation),), Term(1)))).result()
    write_fenced_volume(tmp_path, FencedVolume("rolled-back", HERE, incarnation, ()))
    member = Member(replace(LEADERLESS, fenced="rolled-back", waiting_for="it has stopped"), tmp_path)
    member.operations.recover(HERE)
    member.work[0]()
    assert not (tmp_path / "raftq.fenced").exists()


@pytest.mark.parametrize(("fenced", "name"), [(None, "7f3c-left"), ("rolled-back", "7f3c-rolled-back")])
def test_archive_of_a_joining_member_is_named_rolled_back_if_its_volume_is(tmp_path: Path, fenced, name) -> None:
    member = Member(replace(LEADERLESS, fenced=fenced), tmp_path)
    member.operations.join(NEW)
    member.work[0]()
    assert [each.name for each in files(tmp_path / "archive")] == [name]


def test_blank_node_can_be_told_at_once_which_cluster_to_join() -> None:
    member = Member(replace(LEADERLESS, cluster=None, leaderless_ms=0.0))
    member.operations.join(NEW)
    assert len(member.work) == 1


def test_second_restart_is_rejected(snapshot: Callable[..., None]) -> None:
    member = Member(LEADERLESS)
    member.operations.recover(HERE)
    with pytest.raises(OperationRefused) as refusal:
        member.operations.join(NEW)
    snapshot(str(refusal.value))


@pytest.mark.parametrize(
    "request_change", [lambda operations: operations.recover(HERE), lambda operations: operations.join(NEW)]
)
def test_new_leader_before_the_node_stops_prevents_the_change(
    request_change: Callable[[LocalAgentOperations], object], tmp_path: Path
) -> None:
    member = Member(LEADERLESS, tmp_path)
    request_change(member.operations)
    member.become(LED)
    member.operations.check_still_leaderless()
    with pytest.raises(OperationRefused, match="raftq-1"):
        member.work[0]()
    assert files(tmp_path) == []


def test_crash_while_archiving_keeps_the_join_restriction(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def crash(*_: object) -> Path:
        raise OSError("crashed")

    monkeypatch.setattr(recovery, "archive_volume", crash)
    member = Member(LEADERLESS, tmp_path)
    member.operations.join(NEW)
    with pytest.raises(OSError, match="crashed"):
        member.work[0]()
    assert read_join_restriction(tmp_path) == NEW


def test_rejected_join_of_a_recovered_cluster_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    member = Member(LED)
    member.operations.join_recovered(NEW)
    assert member.work == []
    assert caplog.records[-1].levelname == "WARNING"
    assert "raftq-1" in caplog.messages[-1], "it names the leader"
