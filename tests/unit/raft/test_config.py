from collections.abc import Callable
from copy import replace
from typing import Any

import pytest

from raftq_k8s.raft.config import RaftConfig, VersionRange
from raftq_k8s.raft.membership import AddLearner, ChangeRejected, RaiseClusterVersion
from raftq_k8s.raft.messages import VoteRequest
from raftq_k8s.raft.output import PeerAccepted, PeerRejected
from raftq_k8s.raft.types import BootId, Generation
from tests.support.raft.raft_cluster import Cluster, Node


@pytest.mark.parametrize(
    "wrong",
    [
        {"heartbeat": 0},
        {"heartbeat": -1},
        {"heartbeat": 150},
        {"minimum_election_timeout": 800},
        {"maximum_election_timeout": 200},
        {"max_inflight": 0},
        {"max_append_bytes": 0},
        {"max_uncommitted_bytes": 0},
        {"max_inflight_bytes": 0},
        {"max_chunk_bytes": 0},
        {"cached_log_bytes": -1},
        {"entries_kept_behind_snapshot": -1},
        {"max_voters": 0},
        {"replace_incarnation_after": -1},
        {"supported_versions": VersionRange(0, 1)},
        {"supported_versions": VersionRange(2, 1)},
    ],
)
def test_unusable_configuration_is_rejected(wrong: dict[str, Any], snapshot: Callable[..., None]) -> None:
    with pytest.raises(ValueError) as raised:  # noqa: PT011
        RaftConfig(**wrong)
    snapshot(str(raised.value))


def test_one_append_in_flight_is_a_valid_limit() -> None:
    """A transport that can reorder messages, such as the event bus, needs this limit."""
    assert RaftConfig(max_inflight=1).max_inflight == 1


def test_four_rounds_per_vote_refusal_period() -> None:
    assert RaftConfig().round_interval == 50
    assert RaftConfig(heartbeat=20).round_interval == 20


# ----------------------------------------------------------------------------------------- upgrades with mixed versions


OLD, NEW = VersionRange(1, 1), VersionRange(1, 2)


def cluster_of(**versions: VersionRange) -> Cluster:
    """Each member supports its own range of versions."""
    cluster = Cluster(*versions, settings=RaftConfig(entries_kept_behind_snapshot=0))
    for name, spoken in versions.items():
        upgrade(cluster, name, spoken)
    return cluster


def upgrade(cluster: Cluster, name: str, spoken: VersionRange) -> None:
    node = cluster.nodes[name]
    node.crash()
    node.settings = replace(node.settings, supported_versions=spoken, automatic_version=2)
    node.start()


def test_63_mixed_versions() -> None:
    """Members of versions N and N - 1 elect, replicate and send snapshots both ways. Nothing of version N is used."""
    for leader, laggard in ("ab", "ba"):
        cluster = cluster_of(a=OLD, b=NEW, c=NEW)
        cluster.elect(leader)
        cluster.propose(leader, b"x")
        cluster.advance(200)
        cluster.isolate(laggard)
        cluster.propose(leader, b"y")
        cluster.advance(100)
        cluster.nodes[leader].take_snapshot()
        cluster.advance(200)
        cluster.heal()
        cluster.advance(1000)
        assert cluster.nodes[laggard].installed == 1
        assert cluster.nodes[laggard].commands == [b"x", b"y"]
        assert {cluster[name].state.cluster_version for name in "abc"} == {1}


def test_63_version_is_raised_when_all_support_it(snapshot: Callable[..., None]) -> None:
    cluster = cluster_of(a=NEW, b=NEW, c=OLD)
    cluster.elect("a")
    cluster.advance(1000)
    assert cluster["a"].state.cluster_version == 1
    upgrade(cluster, "c", NEW)
    cluster.advance(1000)
    assert {cluster[name].state.cluster_version for name in "abc"} == {2}
    with pytest.raises(ChangeRejected) as raised:
        cluster.change("a", RaiseClusterVersion(2))
    snapshot(str(raised.value))


def test_version_that_prevents_a_return_to_the_previous_release_waits_for_a_request() -> None:
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.advance(1000)
    assert cluster["a"].state.cluster_version == 1
    cluster["a"].request_version(2, cluster.now)
    cluster.advance(1000)
    assert {cluster[name].state.cluster_version for name in "abc"} == {2}


@pytest.mark.parametrize("leader", ["a", "c"])
def test_version_that_a_member_does_not_support_cannot_be_forced(leader: str) -> None:
    cluster = cluster_of(a=NEW, b=NEW, c=OLD)
    cluster.elect(leader)
    cluster.advance(1000)
    with pytest.raises(ChangeRejected, match="up to 1"):
        cluster.change(leader, RaiseClusterVersion(2))


def test_63_unknown_member_holds_version_back() -> None:
    cluster = cluster_of(a=NEW, b=NEW, c=NEW)
    cluster.nodes["c"].crash()
    for name in "ab":
        del cluster[name].state.accepted[cluster.nodes["c"].name]
    cluster.elect("a")
    cluster.advance(1000)
    assert cluster["a"].state.cluster_version == 1


def test_63_unsupported_cluster_version_is_rejected() -> None:
    cluster = cluster_of(a=NEW, b=NEW, c=NEW)
    cluster.elect("a")
    cluster.advance(1000)
    assert cluster["a"].state.cluster_version == 2
    said = cluster.nodes["c"].hello
    again = replace(said.identity, generation=Generation(9), boot=BootId("again"))
    for newest, kind in ((1, "version"), (2, None), (3, None)):
        cluster["a"].step(replace(said, protocol_max=newest, identity=again), cluster.now)
        (answer,) = answers(cluster.nodes["a"])
        assert (answer.rejection.kind if isinstance(answer, PeerRejected) else None) == kind


def test_63_accepted_process_with_old_version_cannot_join(snapshot: Callable[..., None]) -> None:
    """Its hello was accepted while the cluster version was lower. It is rejected when that rises, and cannot be
    added."""
    cluster = cluster_of(a=NEW, b=NEW, c=NEW)
    d = cluster.add("d")
    d.crash()
    d.settings = replace(d.settings, supported_versions=OLD)
    d.start()
    assert cluster["a"].is_current_process(d.identity)
    cluster.elect("a")
    cluster.advance(1000)
    assert cluster["a"].state.cluster_version == 2
    assert not cluster["a"].is_current_process(d.identity)
    cluster.nodes["a"].meet(d)
    with pytest.raises(ChangeRejected) as raised:
        cluster.change("a", AddLearner(d.member))
    snapshot(str(raised.value))
    upgrade(cluster, "d", NEW)
    cluster.change("a", AddLearner(d.member))


def answers(node: Node) -> list[PeerAccepted | PeerRejected]:
    """Answers to handshakes, once the disk has synced."""
    output = node.core.take_output()
    answers = list(output.handshakes)
    if output.receipt is not None:
        node.core.persisted(output.receipt, node.cluster.now)
        answers += node.core.take_output().handshakes
    return answers


def test_63_disjoint_versions_are_rejected(snapshot: Callable[..., None]) -> None:
    cluster = cluster_of(a=OLD, b=OLD, c=OLD)
    said = cluster.nodes["b"].hello
    cluster["a"].step(replace(said, protocol_min=2, protocol_max=3), cluster.now)
    (answer,) = cluster["a"].take_output().handshakes
    assert isinstance(answer, PeerRejected)
    assert answer.rejection.kind == "version"
    snapshot(answer.rejection.reason)


def test_63_downgraded_node_fences_itself(snapshot: Callable[..., None]) -> None:
    """Its log shows a cluster version that it does not support."""
    cluster = cluster_of(a=NEW, b=NEW, c=NEW)
    cluster.elect("a")
    cluster.advance(1000)
    upgrade(cluster, "c", OLD)
    cluster.advance(1000)
    fenced = cluster["c"].state.fenced
    assert fenced is not None
    assert fenced.kind == "version"
    snapshot(fenced.reason)
    cluster.take()
    cluster.advance(2000)
    assert not cluster.take(lambda message: isinstance(message, VoteRequest) and message.source == "c")


@pytest.mark.parametrize(
    ("mine", "theirs", "meet"),
    [
        ((1, 1), (1, 1), True),
        ((1, 2), (2, 3), True),
        ((2, 3), (1, 2), True),
        ((1, 1), (2, 2), False),
        ((3, 4), (1, 2), False),
    ],
)
def test_version_ranges_overlap(mine: tuple[int, int], theirs: tuple[int, int], meet: bool) -> None:
    assert VersionRange(*mine).overlaps(VersionRange(*theirs)) is meet


@pytest.mark.parametrize("wrong", [{"cached_log_bytes": -1}, {"entries_kept_behind_snapshot": -1}])
def test_negative_limits_are_rejected(wrong: dict[str, int]) -> None:
    with pytest.raises(ValueError, match=next(iter(wrong))):
        RaftConfig(**wrong)
