"""Members whose documents differ: only a minority stops, and nobody serves data that a majority has not confirmed."""

from copy import replace
from random import Random

import pytest

from raftq_k8s.node.transport import ProposalRejected
from raftq_k8s.raft.messages import AppendEntries, Checksum, SnapshotChunk, SnapshotMetadata, is_valid
from raftq_k8s.state.commands import Applied, DeleteKey, PutKey, encode
from tests.support.raft.driver_cluster import DriverCluster

PUT = encode(PutKey("seat", b'"bob"'))


def serving(names="abc"):
    cluster = DriverCluster(*names)
    leader = cluster.elect()
    cluster.submit(leader, PUT)
    cluster.advance(200)
    return cluster, leader


def plant(cluster, values):
    """Change the members' documents behind Raft's back, and let the next write reveal their checksums."""
    for name, value in values.items():
        document = cluster[name].document
        document.apply(document.applied_index, PutKey("seat", value))
    leader = next(name for name in cluster.names if cluster[name].driver.leadership.established)
    cluster.submit(leader, encode(PutKey("next", b"1")))


def stopped(cluster):
    return {name: fenced.kind for name in cluster.names if (fenced := cluster[name].driver.fenced)}


def refusing(cluster):
    return {name for name in cluster.names if cluster[name].driver.document_differs}


def accepts_write(cluster, name):
    token = cluster.submit(name, encode(PutKey("later", b"1")))
    cluster.advance(200)
    return isinstance(cluster[name].resolved.get(token), Applied)


def test_equal_members_agree_with_the_leader_and_keep_serving():
    cluster, leader = serving()
    cluster.advance(200)

    assert cluster[leader].driver.consensus.state.role.agreed_index == cluster[leader].driver.applied_index
    assert (stopped(cluster), refusing(cluster)) == ({}, set())


def test_differing_follower_stops_and_the_leader_keeps_its_term():
    cluster, leader = serving()
    odd = cluster.others(leader)[0]
    before = cluster[leader].driver.leadership

    plant(cluster, {odd: b'"ann"'})
    cluster.advance(300)

    assert (stopped(cluster), refusing(cluster)) == ({odd: "diverged"}, {odd})
    assert "differs from that of a majority of the voters" in cluster[odd].driver.status(cluster.now).waiting_for
    assert cluster[leader].driver.leadership == before
    assert accepts_write(cluster, leader)


@pytest.mark.parametrize(("names", "odd_followers"), [("abc", 0), ("abcde", 0), ("abcde", 1)])
def test_differing_leader_is_deposed_and_only_the_minority_stops(names, odd_followers):
    cluster, leader = serving(names)
    odd = [leader, *cluster.others(leader)[:odd_followers]]

    plant(cluster, dict.fromkeys(odd, b'"ann"'))
    cluster.advance(5_000)

    assert (stopped(cluster), refusing(cluster)) == (dict.fromkeys(odd, "diverged"), set(odd))
    assert all(accepts_write(cluster, name) for name in names if name not in odd)


def test_without_a_majority_nobody_serves_and_nobody_gives_up_its_volume():
    cluster, _ = serving()

    plant(cluster, {"a": b"1", "b": b"2", "c": b"3"})
    cluster.advance(60_000)

    assert (stopped(cluster), refusing(cluster)) == ({}, {"a", "b", "c"})


def test_absent_member_decides_when_it_returns():
    cluster, leader = serving()
    right, absent = cluster.others(leader)
    cluster.cut.add(absent)

    plant(cluster, {leader: b'"ann"'})
    cluster.advance(60_000)
    assert (stopped(cluster), refusing(cluster)) == ({}, {leader, right})
    cluster.cut.clear()
    cluster.advance(5_000)

    assert (stopped(cluster), refusing(cluster)) == ({leader: "diverged"}, {leader})
    assert accepts_write(cluster, right)


def test_leader_that_lasts_on_a_member_that_has_not_compared_stops_nobody():
    cluster, leader = serving()
    right, loading = cluster.others(leader)
    for _ in range(3):
        cluster.submit(leader, PUT)
    cluster[loading].loads_complete = False
    cluster.restart(loading, tail_bytes=0)

    plant(cluster, {leader: b'"ann"'})
    cluster.advance(60_000)
    assert cluster[leader].driver.leadership.established
    assert (stopped(cluster), refusing(cluster)) == ({}, {right})
    cluster[loading].loads_complete = True
    cluster.advance(5_000)

    assert stopped(cluster) == {leader: "diverged"}


def test_two_pairs_that_differ_serve_nothing_without_the_fifth_member():
    cluster, leader = serving("abcde")
    absent, odd, *_ = cluster.others(leader)
    cluster.cut.add(absent)

    plant(cluster, {leader: b'"ann"', odd: b'"ann"'})
    cluster.advance(60_000)

    assert (stopped(cluster), refusing(cluster)) == ({}, set("abcde") - {absent})


def test_restarted_member_gets_a_new_chance():
    """The planted value is only in memory, so the restart removes it."""
    cluster, leader = serving()
    right, absent = cluster.others(leader)
    cluster.cut.add(absent)
    cluster[right].driver.set_eligible(False, cluster.now)
    plant(cluster, {leader: b'"ann"'})
    cluster.advance(5_000)
    assert right in refusing(cluster)

    cluster.restart(leader)
    cluster.advance(5_000)

    assert (stopped(cluster), refusing(cluster)) == ({}, set())
    assert cluster[right].driver.leadership.leader == leader


def with_ann(entry):
    return replace(entry, command=entry.command.replace(b"bob", b"ann"))


def test_member_that_applies_many_entries_at_once_compares_at_the_first_checksum():
    cluster, leader = serving()
    odd = cluster.others(leader)[0]
    cluster.cut.add(odd)
    cluster[leader].history.clear()
    for command in (PUT, encode(DeleteKey("seat"))):
        cluster.submit(leader, command)
        cluster.advance(10)
    sent = [message for actions in cluster[leader].history for message in actions.messages.get(odd, ())]
    changed = [replace(each, entries=tuple(map(with_ann, each.entries))) for each in sent]

    cluster[odd].driver.receive(cluster[leader].driver.identity, changed, cluster.now)
    cluster.settle()

    assert refusing(cluster) == {odd}


def test_member_that_starts_with_a_differing_document_answers_no_read():
    cluster, leader = serving()
    odd = cluster.others(leader)[0]
    entries = cluster[odd].volume.entries
    entries[-1] = with_ann(entries[-1])
    cluster[odd].loads_complete = False
    cluster.restart(odd, tail_bytes=0)
    token = cluster.read(odd)
    cluster.advance(300)

    cluster[odd].loads_complete = True
    cluster.settle()
    cluster.advance(6_000)

    assert stopped(cluster) == {odd: "diverged"}
    assert cluster[odd].reads[token] == ProposalRejected("no-leader")


def test_member_in_doubt_takes_no_snapshot_from_the_differing_leader():
    cluster, leader = serving()
    right, absent = cluster.others(leader)
    cluster.cut.add(absent)
    plant(cluster, {leader: b'"ann"'})
    cluster.advance(10)
    state = cluster[leader].driver.consensus.state
    metadata = SnapshotMetadata(state.commit + 5, state.term, state.configuration.membership, 10, 0)

    chunk = SnapshotChunk(leader, right, state.term, 1, metadata, 0, b"abc")
    cluster[right].driver.receive(cluster[leader].driver.identity, [chunk], cluster.now)

    assert cluster[right].driver.consensus.state.incoming_snapshot is None


def test_agreement_with_one_leader_does_not_count_for_the_next():
    cluster, leader = serving()
    successor, follower = cluster.others(leader)
    state = cluster[follower].driver.consensus.state
    assert state.comparison.agreed_index == state.commit

    append = AppendEntries(successor, follower, state.term + 1, 1, state.commit, state.term, state.commit, ())
    cluster[follower].driver.receive(cluster[successor].driver.identity, [append], cluster.now)

    assert state.comparison.agreed_index == 0


@pytest.mark.parametrize("seed", range(30))
def test_no_partition_or_restart_stops_a_member_of_the_majority(seed):
    rng = Random(seed)
    names = rng.choice(["abc", "abcde"])
    cluster, _ = serving(names)
    odd = rng.sample(names, rng.randint(1, len(names) // 2))
    right = sorted(set(names) - set(odd))
    cluster.cut = set(rng.sample(right, 1)) - {cluster.elect()}

    plant(cluster, {name: rng.choice([b"1", b"2"]) for name in odd})
    for _ in range(20):
        cluster.advance(rng.choice([10, 100, 1_000]))
        cluster.cut = set(rng.sample(names, rng.randint(0, 2)))
        cluster.submit(rng.choice(names), encode(PutKey("count", b"%d" % rng.randrange(100))))
        if rng.random() < 0.2:
            cluster.restart(rng.choice(right))
        assert stopped(cluster).keys() <= set(odd)
    cluster.cut.clear()
    cluster.advance(10_000)

    assert (stopped(cluster), refusing(cluster)) == (dict.fromkeys(odd, "diverged"), set(odd))
    assert accepts_write(cluster, right[0])


@pytest.mark.parametrize(("index", "is_accepted"), [(-1, False), (0, True), (5, True), (6, False)])
def test_checksum_must_be_of_a_committed_index(index, is_accepted):
    assert is_valid(AppendEntries("a", "b", 1, 1, 7, 1, 5, (), checksum=Checksum(index, 99))) is is_accepted
