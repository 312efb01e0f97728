"""The history of failovers, leadership transfers and membership changes."""

from collections.abc import Callable, Sequence

import pytest

from raftq_k8s.node.leadership import TransferOutcome
from raftq_k8s.node.proposals import Token
from raftq_k8s.node.status import Failover
from raftq_k8s.node.transport import ProposalRejected, ProposalUnknown
from raftq_k8s.raft.consensus import InvalidTransferTarget, NotLeader
from raftq_k8s.raft.membership import ChangeRejected, Member, RemoveMember
from raftq_k8s.raft.types import MemberId
from raftq_k8s.state import commands
from raftq_k8s.state.commands import Applied, PutKey, Recorded
from raftq_k8s.status.history import MAX_FAILOVERS, merge_failovers
from tests.support.raft.driver_cluster import CONFIG, DriverCluster, member

NOON = 1_000_000.0
"""Seconds since the epoch."""
ASKED = Token(7)
PUT = commands.encode(PutKey("colour", b'"blue"'))


def history(cluster: DriverCluster, name: str) -> tuple[Failover, ...]:
    return cluster[name].driver.failovers.recent(cluster.now, NOON)


def led(*names: str) -> tuple[DriverCluster, str]:
    cluster = DriverCluster(*(names or ("a", "b", "c")))
    leader = cluster.elect()
    cluster.advance(3 * CONFIG.maximum_election_timeout)
    return cluster, leader


def last(cluster: DriverCluster, name: str) -> tuple[MemberId | None, MemberId, str]:
    failover = history(cluster, name)[-1]
    return failover.from_, failover.to, failover.reason


def test_first_leader_is_in_every_history() -> None:
    cluster, leader = led()
    for name in "abc":
        [first] = history(cluster, name)
        assert (first.from_, first.to, first.reason) == (None, leader, "first")
        assert first.term == cluster[name].driver.leadership.term
        assert first.at == pytest.approx(NOON - 3 * CONFIG.maximum_election_timeout / 1000, abs=0.2)


def test_reason_tells_lost_connections_from_silence() -> None:
    cluster, old = led()
    notices, hears_nothing = cluster.others(old)
    cluster.cut = {old}
    cluster[notices].driver.peer_lost(member(old), cluster.now)
    new = cluster.elect()
    assert last(cluster, notices) == (old, new, "connection-lost")
    assert last(cluster, hears_nothing) == (old, new, "silent")
    for name in (notices, hears_nothing):
        assert (
            CONFIG.minimum_election_timeout / 2
            <= history(cluster, name)[-1].duration_ms
            <= CONFIG.maximum_election_timeout
        )
    cluster.cut.clear()
    cluster.advance(500)
    assert last(cluster, old) == (old, new, "quorum-lost")


def test_restored_connection_is_no_reason() -> None:
    cluster, old = led()
    other = cluster.others(old)[0]
    cluster[other].driver.peer_lost(member(old), cluster.now)
    cluster.connect(old, other)
    cluster.advance(CONFIG.heartbeat)
    cluster.cut = {old}
    new = cluster.elect()
    assert last(cluster, other) == (old, new, "silent")


def test_deposed_leader_reports_the_reason() -> None:
    cluster, old = led()
    cluster[old].driver.observe_term(cluster[old].driver.leadership.term + 3, cluster.now)
    new = cluster.elect()
    assert last(cluster, old) == (old, new, "deposed")


def freeze(cluster: DriverCluster, names: Sequence[str], milliseconds: float) -> None:
    """Stop these nodes for a while. They then read what was sent to them, before their timers fire."""
    frozen = {name: cluster.nodes.pop(name) for name in names}
    cluster.hold_messages = True
    if cluster.nodes:
        cluster.advance(milliseconds)
    else:
        cluster.now += milliseconds
    cluster.nodes |= frozen
    cluster.hold_messages = False
    cluster.settle()


def test_frozen_followers_do_not_take_old_heartbeats_for_contact() -> None:
    cluster, old = led()
    followers = cluster.others(old)
    freeze(cluster, followers, 26_000)
    cluster.elect()
    assert [last(cluster, name)[2] for name in (old, *followers)] == ["quorum-lost", "unknown", "unknown"]
    assert [cluster[name].driver.histograms.election.count for name in (old, *followers)] == [1, 0, 0]
    merged = merge_failovers({member(name): history(cluster, name) for name in "abc"})[-1]
    assert (merged.reason, merged.duration_ms) == ("quorum-lost", pytest.approx(26_000, abs=1_000))


def test_frozen_leader_does_not_blame_the_quorum() -> None:
    cluster, old = led()
    freeze(cluster, "abc", 26_000)
    cluster.cut = {old}
    cluster.elect()
    cluster.cut.clear()
    cluster.advance(CONFIG.maximum_election_timeout)
    assert last(cluster, old)[2] == "unknown"


def test_follower_knows_the_reason_again_once_it_has_been_in_contact() -> None:
    cluster, old = led()
    away = cluster.others(old)[0]
    cluster.cut = {away}
    cluster.advance(26_000)
    cluster.cut.clear()
    cluster.advance(CONFIG.maximum_election_timeout)
    cluster.cut = {old}
    new = cluster.elect()
    assert last(cluster, away) == (old, new, "silent")


def test_transfer_is_the_reason_on_every_node() -> None:
    cluster, old = led()
    target, other = cluster.others(old)
    cluster[old].driver.transfer_leadership(Token(1), member(target), cluster.now + 5000, cluster.now)
    cluster.advance(200)
    for name in (old, target, other):
        assert last(cluster, name) == (old, target, "transfer")
        assert history(cluster, name)[-1].duration_ms <= CONFIG.heartbeat


def test_only_the_leader_that_resigns_records_the_cause() -> None:
    cluster, old = led()
    cluster[old].driver.resign(cluster.now)
    cluster.advance(200)
    assert {name: history(cluster, name)[-1].cause for name in "abc"} == {**dict.fromkeys("abc"), old: "shutdown"}


def test_failed_transfer_is_no_later_reason() -> None:
    cluster, old = led()
    target, other = cluster.others(old)
    cluster.cut = {target}
    cluster[old].driver.transfer_leadership(Token(1), member(target), cluster.now + 5000, cluster.now)
    cluster.advance(2 * CONFIG.maximum_election_timeout)
    cluster.cut = {old}
    cluster.advance(3 * CONFIG.maximum_election_timeout)
    cluster.cut.clear()
    new = cluster.elect()
    assert last(cluster, old)[1:] == (new, "quorum-lost")
    assert last(cluster, other)[2] == "silent"


def test_number_of_failovers_is_limited() -> None:
    cluster, leader = led()
    for _ in range(MAX_FAILOVERS + 2):
        cluster[leader].driver.transfer_leadership(Token(1), None, cluster.now + 5000, cluster.now)
        cluster.advance(300)
        leader = cluster.elect()
    assert [len(history(cluster, name)) for name in "abc"] == 3 * [MAX_FAILOVERS]
    assert history(cluster, "a")[-1].to == leader


def finished_transfers(cluster: DriverCluster, name: str) -> list[tuple[Token, TransferOutcome]]:
    return [each for actions in cluster[name].history for each in actions.transfers]


def transfer(cluster: DriverCluster, leader: str, target: str | None, timeout: float = 5_000.0) -> None:
    named = member(target) if target is not None else None
    cluster[leader].driver.transfer_leadership(ASKED, named, cluster.now + timeout, cluster.now)


def removal(cluster: DriverCluster, name: str) -> RemoveMember:
    return RemoveMember(Member(member(name), cluster[name].driver.identity.incarnation))


def test_transfer_returns_the_new_leader() -> None:
    cluster, leader = led()
    target = cluster.others(leader)[1]
    transfer(cluster, leader, target)
    cluster.advance(200)
    assert finished_transfers(cluster, leader) == [(ASKED, target)]


def test_transfer_without_a_target_goes_to_a_connected_voter() -> None:
    cluster, leader = led()
    away, there = cluster.others(leader)
    cluster[leader].connected.remove(away)
    transfer(cluster, leader, None)
    cluster.advance(200)
    assert finished_transfers(cluster, leader) == [(ASKED, there)]


def test_transfer_to_an_impossible_target_is_rejected(snapshot: Callable[..., None]) -> None:
    cluster, leader = led()
    other = cluster.others(leader)[0]
    cluster[leader].connected.clear()
    with pytest.raises(InvalidTransferTarget) as raised:
        transfer(cluster, leader, None)
    snapshot(str(raised.value))
    with pytest.raises(InvalidTransferTarget) as raised:
        transfer(cluster, leader, "z")
    snapshot(str(raised.value))
    with pytest.raises(NotLeader) as refused:
        transfer(cluster, other, None)
    assert refused.value.leader == leader


def test_transfer_fails_if_the_target_does_not_take_over() -> None:
    cluster, leader = led()
    target = cluster.others(leader)[0]
    cluster.cut = {target}
    transfer(cluster, leader, target)
    cluster.advance(CONFIG.maximum_election_timeout / 2)
    assert finished_transfers(cluster, leader) == []
    cluster.advance(CONFIG.maximum_election_timeout)
    assert finished_transfers(cluster, leader) == [(ASKED, None)]
    assert cluster[leader].driver.leadership.established


def test_transfer_ends_at_the_callers_deadline() -> None:
    cluster, leader = led()
    target = cluster.others(leader)[0]
    cluster.cut = {target}
    transfer(cluster, leader, target, timeout=100)
    cluster.advance(100)
    assert finished_transfers(cluster, leader) == [(ASKED, None)]


def test_change_is_answered_when_it_is_committed() -> None:
    cluster, leader = led()
    gone, other = cluster.others(leader)
    cluster.cut = {gone, other}
    cluster[leader].driver.change(ASKED, removal(cluster, gone), cluster.now + 5000, cluster.now)
    cluster.settle()
    assert ASKED not in cluster[leader].resolved
    cluster.cut = {gone}
    cluster.advance(CONFIG.heartbeat)
    assert isinstance(cluster[leader].resolved[ASKED], Recorded)
    assert cluster[leader].driver.status(cluster.now).voters == tuple(sorted({leader, other}))


def test_impossible_change_is_rejected_at_once(snapshot: Callable[..., None]) -> None:
    cluster, leader = led()
    with pytest.raises(ChangeRejected) as raised:
        cluster[leader].driver.change(ASKED, RemoveMember(Member(member("z"), "i")), cluster.now + 5000, cluster.now)  # type: ignore[arg-type]
    snapshot(str(raised.value))
    cluster.advance(6000)
    assert ASKED not in cluster[leader].resolved


def test_expired_change_has_an_unknown_outcome() -> None:
    cluster, leader = led()
    gone, other = cluster.others(leader)
    cluster.cut = {gone, other}
    cluster[leader].driver.change(ASKED, removal(cluster, gone), cluster.now + 100, cluster.now)
    cluster.advance(100)
    assert cluster[leader].resolved[ASKED] == ProposalUnknown()


def test_overwritten_change_is_rejected() -> None:
    cluster, old = led()
    gone, other = cluster.others(old)
    cluster.cut = {old}
    cluster[old].driver.change(ASKED, removal(cluster, gone), cluster.now + 60_000, cluster.now)
    cluster.elect()
    cluster.cut.clear()
    cluster.advance(1000)
    assert cluster[old].resolved[ASKED] == ProposalRejected("not-leader")
    assert cluster[other].driver.status(cluster.now).voters == ("a", "b", "c")


def test_only_the_leader_reports_lag_of_members() -> None:
    cluster, leader = led()
    slow, other = cluster.others(leader)
    cluster.cut = {slow}
    cluster[leader].connected.remove(slow)
    cluster.submit(leader, b"\x93\xa3put\xa1a\xc4\x011", b"\x93\xa3put\xa1b\xc4\x011")
    cluster.advance(150)
    statuses = {status.name: status for status in cluster[leader].driver.members(cluster.now)}
    assert [*statuses] == ["a", "b", "c"]
    assert (statuses[slow].lag, statuses[other].lag, statuses[leader].lag) == (2, 0, None)
    assert [statuses[name].connected for name in (slow, other, leader)] == [False, True, True]
    assert statuses[slow].last_seen_ms == pytest.approx(150, abs=CONFIG.heartbeat)
    assert statuses[other].last_seen_ms is not None
    assert statuses[other].last_seen_ms <= CONFIG.heartbeat
    assert statuses[other].rtt_ms == 0.0
    assert statuses[other].match_index == cluster[leader].driver.status(cluster.now).last_index
    assert {status.kind for status in statuses.values()} == {"voter"}
    assert statuses[other].incarnation == f"volume-{other}"
    for status in cluster[other].driver.members(cluster.now):
        assert (status.match_index, status.lag, status.rtt_ms, status.last_seen_ms) == (None, None, None, None)
    assert DriverCluster("a", bootstrapped=False, disks_complete=False)["a"].driver.members(0.0) == ()


def test_new_leader_reports_no_lag_for_a_member_that_has_not_responded_to_it() -> None:
    cluster, old = led()
    cluster.cut = {old}
    cluster.advance(5 * CONFIG.maximum_election_timeout)
    new = last(cluster, cluster.others(old)[0])[1]
    lags = {status.name: status.lag for status in cluster[new].driver.members(cluster.now) if status.name != new}
    assert lags == {name: None if name == old else 0 for name in cluster.others(new)}


def test_member_that_is_disconnected_or_silent_has_no_round_trip_time() -> None:
    cluster, leader = led("a", "b", "c", "d", "e")
    silent, disconnected, *others = cluster.others(leader)

    def measured() -> set[str]:
        return {status.name for status in cluster[leader].driver.members(cluster.now) if status.rtt_ms is not None}

    cluster.cut = {silent, disconnected}
    cluster[leader].connected.remove(disconnected)
    assert measured() == {silent, *others}
    cluster.advance(2 * CONFIG.maximum_election_timeout)
    assert measured() == {*others}


def test_ineligible_node_starts_no_election_after_bootstrap() -> None:
    cluster = DriverCluster("a", "b", bootstrapped=False, disks_complete=False)
    cluster["a"].driver.set_eligible(False, cluster.now)
    for name in "ab":
        cluster[name].disk_completes = True
    cluster.settle()
    assert cluster.elect() == "b"
    cluster["b"].driver.set_eligible(False, cluster.now)
    cluster["a"].driver.set_eligible(True, cluster.now)
    cluster.advance(1000)
    assert cluster["b"].driver.leadership.established, "the leader continues"


def test_node_that_has_passed_on_its_log_does_not_record_the_lost_leader_as_a_transfer() -> None:
    cluster = DriverCluster("a", "b", "c")
    leader = cluster.elect()
    candidate, ineligible = cluster.others(leader)
    cluster[ineligible].driver.set_eligible(False, cluster.now)
    cluster.cut = {candidate}
    cluster.submit(leader, PUT)
    cluster.cut = {leader}
    assert cluster.elect() == candidate
    last = history(cluster, ineligible)[-1]
    assert (last.from_, last.to, last.reason) == (leader, candidate, "silent")


def applied(cluster: DriverCluster, name: str) -> int:
    return cluster[name].driver.status(cluster.now).applied_index


def test_commands_wait_during_a_transfer() -> None:
    cluster, leader = led()
    target, other = cluster.others(leader)
    cluster.cut = {target}
    cluster[leader].driver.transfer_leadership(Token(0), member(target), 1e9, cluster.now)
    written = [cluster.submit(leader, PUT), cluster.submit(other, PUT)]
    assert written[0] not in cluster[leader].resolved
    assert cluster[leader].driver.wake_at > cluster.now, "what waits does not wake the node all the time"
    cluster.cut = set()
    cluster.advance(600)
    assert cluster[target].driver.leadership.established
    assert isinstance(cluster[leader].resolved[written[0]], Applied)
    assert isinstance(cluster[other].resolved[written[1]], Applied)


def test_commands_continue_after_a_cancelled_transfer() -> None:
    cluster, leader = led()
    target = cluster.others(leader)[0]
    cluster.cut = {target}
    cluster[leader].driver.transfer_leadership(Token(0), member(target), 1e9, cluster.now)
    write = cluster.submit(leader, PUT)
    cluster.advance(1_000)
    assert isinstance(cluster[leader].resolved[write], Applied)


def test_transfer_without_leadership_or_target_is_rejected() -> None:
    cluster, leader = led()
    with pytest.raises(NotLeader):
        cluster[cluster.others(leader)[0]].driver.transfer_leadership(Token(0), member(leader), 1e9, cluster.now)
    with pytest.raises(InvalidTransferTarget):
        cluster[leader].driver.transfer_leadership(Token(0), member(leader), 1e9, cluster.now)
    with pytest.raises(NotLeader):
        DriverCluster("a", "b", bootstrapped=False, disks_complete=False)["a"].driver.transfer_leadership(
            Token(0), member("b"), 1e9, 0.0
        )
