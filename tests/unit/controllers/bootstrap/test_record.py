import shlex
from collections.abc import Callable
from copy import replace
from functools import partial
from typing import Any

import msgspec
import pytest

from raftq_k8s.controllers.bootstrap.record import (
    MAX_PREVIOUS_CLUSTERS,
    BlankNode,
    BootstrapConfigMap,
    ClusterNode,
    EmptyVolumes,
    InformNode,
    JoinRecovered,
    RecordWrite,
    ReportProblem,
    UpToDate,
    decide_bootstrap,
    decide_replaced,
    decide_upkeep,
    earlier_record_patch,
    parse_config_map,
    possible_holders,
    record_patch,
    removal_arguments,
)
from raftq_k8s.kube.objects import ConfigMap, ObjectMeta, StatefulSet
from raftq_k8s.raft.bootstrap import TERM_MARGIN, NoRecord, RecordFound, RecordUnavailable
from raftq_k8s.raft.membership import BootstrapRecord, Member
from raftq_k8s.raft.types import MAX_TERM_JUMP, ClusterId, Incarnation, MemberId, Term

MINE, OLD, NEW = ClusterId("mine"), ClusterId("old"), ClusterId("new")


def record(cluster: str = MINE, first_term: int = 1) -> BootstrapRecord:
    members = tuple(Member(MemberId(f"raftq-{number}"), Incarnation(f"i{number}")) for number in range(2))
    return BootstrapRecord(ClusterId(cluster), members, Term(first_term))


def config_map(data: dict[str, str] | None, version: str = "7") -> ConfigMap:
    return ConfigMap(ObjectMeta("raftq-bootstrap", "uid", version, namespace="shop"), data)


def written(write: RecordWrite) -> dict[str, str]:
    data: dict[str, str] = record_patch(write)["data"]
    return data


def recorded(cluster: ClusterId, term: int = 1, recovered_from: tuple[ClusterId, ...] = ()) -> BootstrapConfigMap:
    """As it is read after an agent wrote it."""
    return parse_config_map(config_map(written(RecordWrite(EMPTY, record(cluster), Term(term), recovered_from))))


EMPTY = parse_config_map(config_map(None))


def test_written_record_can_be_parsed() -> None:
    found = recorded(MINE, term=9, recovered_from=(OLD, NEW))
    assert (found.record, found.term, found.recovered_from, found.invalid) == (record(), 9, (OLD, NEW), None)


def test_format_of_the_record() -> None:
    assert written(RecordWrite(EMPTY, record(), Term(9), (OLD,))) == {
        "cluster": "mine",
        "record": '{"members":{"raftq-0":"i0","raftq-1":"i1"},"firstTerm":1}',
        "term": "9",
        "recovered-from": "old",
    }


def test_record_patch_is_conditional() -> None:
    write = decide_bootstrap(EMPTY, BlankNode(record()))
    assert isinstance(write, RecordWrite)
    assert record_patch(write)["metadata"] == {"uid": "uid", "resourceVersion": "7"}


def test_copy_of_an_earlier_record_is_conditional_and_replaces_nothing() -> None:
    earlier = config_map({"cluster": "first", "term": "7"})
    patch = earlier_record_patch(config_map(None), earlier)
    assert patch is not None
    assert patch["metadata"] == {"uid": "uid", "resourceVersion": "7"}
    assert earlier_record_patch(config_map({"cluster": "mine"}), earlier) is None


@pytest.mark.parametrize("data", [None, {"cluster": "", "term": ""}])
def test_earlier_config_map_without_a_record_is_not_copied(data: dict[str, str] | None) -> None:
    """Even empty keys would prevent the copy of a record that an agent of the earlier release writes later."""
    assert earlier_record_patch(config_map(None), config_map(data)) is None


GOOD = written(RecordWrite(EMPTY, record(), Term(9), ()))

GARBAGE: list[dict[str, str]] = [
    {**GOOD, "record": ""},
    {**GOOD, "record": "["},
    {**GOOD, "record": "[" * 100_000},
    {**GOOD, "record": "[]"},
    {**GOOD, "record": '{"members":{},"firstTerm":1}'},
    {**GOOD, "record": '{"members":{"":"i0"},"firstTerm":1}'},
    {**GOOD, "record": '{"members":{"raftq-0":"i0"},"firstTerm":0}'},
    {**GOOD, "record": '{"members":{"raftq-0":"i0"},"firstTerm":4294967297}'},
    {**GOOD, "record": '{"members":{"raftq-0":7},"firstTerm":1}'},
    {**GOOD, "term": "many"},
    {**GOOD, "term": "-1"},
    {**GOOD, "term": "٣"},
    {**GOOD, "term": "4294967297"},
    {**GOOD, "term": "9" * 5000},
    {"term": "many"},
    {"cluster": "mine"},
]


@pytest.mark.parametrize("data", GARBAGE, ids=lambda data: str(data)[:60])
def test_invalid_data_is_reported_and_never_overwritten(data: dict[str, str]) -> None:
    found = parse_config_map(config_map(data))
    assert found.invalid is not None
    for proposal in (None, record()):
        step = decide_bootstrap(found, BlankNode(proposal))
        assert isinstance(step, InformNode)
        assert isinstance(step.lookup, RecordUnavailable)
        assert """--patch '{"data":null}'""" in step.lookup.reason
    assert isinstance(
        decide_upkeep(found, ClusterNode(record(), leading_term=Term(3), recovered_from=OLD, leaderless=True)),
        ReportProblem,
    )


@pytest.mark.parametrize(
    "data", [None, {}, {"cluster": ""}, {"record": "[", "recovered-from": ""}, {"note": "hands off"}]
)
def test_config_map_without_cluster_is_empty(data: dict[str, str] | None) -> None:
    assert decide_bootstrap(parse_config_map(config_map(data)), BlankNode(None)) == InformNode(NoRecord())


def test_term_stays_when_a_person_removes_the_cluster() -> None:
    found = parse_config_map(config_map({**GOOD, "cluster": ""}))
    assert decide_bootstrap(found, BlankNode(None)) == InformNode(NoRecord(Term(9)))


# ------------------------------------------------------------------------------------------------------ a node is blank


@pytest.mark.parametrize(
    ("in_found", "on_pods", "first"),
    [(0, 0, 1), (9, 4, 10), (4, 9, 10), (4, MAX_TERM_JUMP, 5), (MAX_TERM_JUMP - 1, 0, MAX_TERM_JUMP)],
)
def test_first_term_is_above_the_highest_known_term(in_found: int, on_pods: int, first: int) -> None:
    found = parse_config_map(config_map({"term": str(in_found)}))
    write = decide_bootstrap(found, BlankNode(record(), Term(on_pods)))
    assert isinstance(write, RecordWrite)
    assert (write.record.first_term, write.term) == (first, first)
    assert parse_config_map(config_map(written(write))).invalid is None
    assert decide_bootstrap(found, BlankNode(None, Term(on_pods))) == InformNode(NoRecord(Term(first - 1)))


def test_first_term_is_above_terms_that_only_the_proposer_has_seen() -> None:
    write = decide_bootstrap(EMPTY, BlankNode(record(first_term=20), Term(4)))
    assert isinstance(write, RecordWrite)
    assert (write.record.first_term, write.term) == (20, 20)


def test_blank_node_is_told_about_the_recorded_cluster(snapshot: Callable[..., None]) -> None:
    for proposal in (None, record(NEW)):
        step = decide_bootstrap(recorded(MINE), BlankNode(proposal, empty=EmptyVolumes(new_volumes(0, 1), names(0, 1))))
        assert isinstance(step, InformNode)
        assert isinstance(step.lookup, RecordFound)
        assert step.lookup.record == record()
        for word in ("raftq-bootstrap", "mine", "raftq-0, raftq-1"):
            assert word in step.lookup.advice
        assert ("""--patch '{"data":{"cluster":null}}'""" in step.lookup.advice) == (proposal is not None)
        snapshot(step.lookup.advice)


# -------------------------------------------------------------------------------------------------- a node is a member


def state_after(write: Any) -> tuple[ClusterId | None, int, tuple[ClusterId, ...]]:
    assert isinstance(write, RecordWrite)
    found = parse_config_map(config_map(written(write)))
    return found.record.cluster if found.record else None, found.term, found.recovered_from


LEADER = ClusterNode(record(), leading_term=Term(5))
FOLLOWER = ClusterNode(record())
MET_NEW = {MemberId("raftq-0"): NEW}


def test_only_a_leader_fills_an_empty_config_map() -> None:
    assert state_after(decide_upkeep(EMPTY, LEADER)) == (MINE, 5, ())
    assert decide_upkeep(EMPTY, FOLLOWER) == UpToDate()
    assert decide_upkeep(EMPTY, ClusterNode(record(), leaderless=True)) == UpToDate()


def test_recorded_term_never_decreases() -> None:
    assert state_after(decide_upkeep(recorded(MINE, 4), LEADER)) == (MINE, 5, ())
    assert decide_upkeep(recorded(MINE, 5), LEADER) == UpToDate()
    assert decide_upkeep(recorded(MINE, 6), LEADER) == UpToDate()
    assert decide_upkeep(recorded(MINE, 4), FOLLOWER) == UpToDate()
    assert decide_upkeep(recorded(MINE, 0), FOLLOWER) == UpToDate()
    vacated = parse_config_map(config_map({"term": "60", "recovered-from": "old"}))
    assert state_after(decide_upkeep(vacated, LEADER)) == (MINE, 60, (OLD,))


def test_record_of_the_own_cluster_stays_as_it_was_written() -> None:
    found = replace(recorded(MINE, 4), record=record(MINE, 3))
    write = decide_upkeep(found, LEADER)
    assert isinstance(write, RecordWrite)
    assert write.record == record(MINE, 3)


def test_implausible_term_is_not_written() -> None:
    far = ClusterNode(record(), leading_term=Term(MAX_TERM_JUMP + 1))
    assert decide_upkeep(recorded(MINE, 4), far) == UpToDate()


def test_leader_reports_another_recorded_cluster_and_keeps_it(snapshot: Callable[..., None]) -> None:
    step = decide_upkeep(recorded(NEW), LEADER)
    assert isinstance(step, ReportProblem)
    snapshot(step.sentence)
    assert decide_upkeep(recorded(NEW), FOLLOWER) == UpToDate()


def test_recovered_cluster_replaces_the_old_one() -> None:
    for leads in (None, Term(1005)):
        recovered = ClusterNode(record(MINE, 1001), leads, recovered_from=OLD)
        expected = (MINE, leads or 1001, (OLD,))
        assert state_after(decide_upkeep(recorded(OLD, 4), recovered)) == expected
        assert decide_upkeep(recorded(MINE, 1005, (OLD,)), recovered) == UpToDate()
        assert state_after(decide_upkeep(recorded(MINE, 1005), recovered)) == (MINE, 1005, (OLD,)), (
            "others hear of it by that"
        )
        assert not isinstance(decide_upkeep(recorded(NEW), recovered), RecordWrite)


def test_oldest_previous_clusters_are_dropped() -> None:
    many = tuple(ClusterId(f"c{number}") for number in range(MAX_PREVIOUS_CLUSTERS))
    recovered = ClusterNode(record(), Term(5), recovered_from=OLD)
    assert state_after(decide_upkeep(recorded(OLD, 1, many), recovered))[2] == (*many[1:], OLD)


def test_leaderless_member_joins_the_cluster_recovered_from_its_own() -> None:
    found = recorded(NEW, 1001, (MINE,))
    assert decide_upkeep(found, ClusterNode(record(), leaderless=True, met=MET_NEW)) == JoinRecovered(NEW)
    assert isinstance(decide_upkeep(found, ClusterNode(record(), met=MET_NEW)), ReportProblem)
    assert isinstance(decide_upkeep(found, LEADER), ReportProblem)


@pytest.mark.parametrize("met", [(), (OLD,)], ids=["nobody", "a third cluster"])
def test_member_does_not_join_a_recovered_cluster_that_it_has_not_met(met: tuple[ClusterId, ...]) -> None:
    silent = ClusterNode(record(), leaderless=True, met={MemberId("raftq-0"): each for each in met})
    assert isinstance(decide_upkeep(recorded(NEW, 1001, (MINE,)), silent), ReportProblem)


def test_leaderless_member_does_not_join_an_unrelated_cluster() -> None:
    silent = ClusterNode(record(), leaderless=True, met=MET_NEW)
    assert decide_upkeep(recorded(NEW), silent) == UpToDate()
    assert decide_upkeep(recorded(NEW, 1, (OLD,)), silent) == UpToDate()
    assert decide_upkeep(recorded(MINE), silent) == UpToDate()
    assert decide_upkeep(EMPTY, silent) == UpToDate()


def test_replaced_cluster_names_the_pods_of_its_replacement(snapshot: Callable[..., None]) -> None:
    met = {MemberId("raftq-4"): NEW, MemberId("raftq-3"): OLD, MemberId("raftq-0"): NEW}
    replaced = decide_replaced(recorded(NEW, 1001, (MINE, OLD)), MINE, met)
    assert (replaced.old, replaced.new, replaced.pods) == (MINE, NEW, ("raftq-0", "raftq-4"))
    snapshot(replaced.sentence)
    leader = replace(LEADER, met=met)
    assert decide_upkeep(recorded(NEW, 1001, (MINE, OLD)), leader) == ReportProblem(replaced.sentence)


@pytest.mark.parametrize("met", [(), (OLD,)], ids=["nobody", "a third cluster"])
def test_cluster_is_replaced_without_meeting_its_replacement(met: tuple[ClusterId, ...]) -> None:
    found = recorded(NEW, 1001, (MINE,))
    replaced = decide_replaced(found, MINE, {MemberId("raftq-0"): each for each in met})
    assert (replaced.new, replaced.pods) == (NEW, ())
    assert replaced.sentence.endswith(f"kubectl --namespace shop {removal_arguments(found, MINE)}")


def test_replaced_cluster_does_not_record_itself_over_its_origin() -> None:
    """OLD was recovered twice in a row, and then revived. The cluster in between must not stop it."""
    returned = ClusterNode(record(), Term(1005), recovered_from=OLD)
    assert isinstance(decide_upkeep(recorded(OLD, 2005, (MINE,)), returned), ReportProblem)


@pytest.mark.parametrize(
    ("found", "met"),
    [
        (recorded(NEW, 1001, (OLD,)), (NEW,)),
        (recorded(MINE, 1001, (OLD,)), (OLD,)),
        (recorded(MINE, 1001, (MINE,)), (NEW, MINE)),
        (parse_config_map(config_map({"recovered-from": MINE})), (NEW,)),
        (parse_config_map(config_map({"cluster": NEW, "record": "?", "recovered-from": MINE})), (NEW,)),
        (EMPTY, (NEW,)),
    ],
    ids=["unrelated", "the replacement itself", "recorded again", "record removed", "invalid", "empty"],
)
def test_other_clusters_keep_their_traffic(found: BootstrapConfigMap, met: tuple[ClusterId, ...]) -> None:
    assert decide_replaced(found, MINE, {MemberId("raftq-0"): each for each in met}) is None


@pytest.mark.parametrize(
    ("recovered_from", "changes"),
    [((MINE,), {"recovered-from": None}), ((OLD, MINE), {"recovered-from": OLD}), ((OLD,), {})],
)
def test_only_the_cluster_that_an_administrator_keeps_ceases_to_count_as_replaced(
    recovered_from: tuple[ClusterId, ...], changes: dict[str, str | None]
) -> None:
    patch = shlex.split(removal_arguments(recorded(NEW, 1001, recovered_from), MINE))[-1]
    assert msgspec.json.decode(patch) == {"data": {"cluster": None, **changes}}


def test_upkeep_write_is_conditional() -> None:
    found = replace(recorded(MINE, 4), resource_version="99")
    write = decide_upkeep(found, LEADER)
    assert isinstance(write, RecordWrite)
    assert record_patch(write)["metadata"]["resourceVersion"] == "99"


def names(*ordinals: int) -> frozenset[MemberId]:
    return frozenset(MemberId(f"raftq-{ordinal}") for ordinal in ordinals)


def new_volumes(*ordinals: int) -> frozenset[Member]:
    return frozenset(Member(name, Incarnation(f"new-{name}")) for name in names(*ordinals))


PROPOSAL = BootstrapRecord(NEW, tuple(sorted(new_volumes(0, 1), key=lambda member: member.name)), Term(1))
ALL_EMPTY = EmptyVolumes(new_volumes(0, 1, 2), names(0, 1, 2))
MayReplace = partial(BlankNode, new_cluster_if_empty=True)


@pytest.mark.parametrize(("in_record", "on_pods"), [(40, 7), (7, 40)])
def test_empty_volumes_replace_the_cluster_with_a_margin_above_its_term(in_record: int, on_pods: int) -> None:
    found = recorded(OLD, term=in_record)
    write = decide_bootstrap(found, MayReplace(PROPOSAL, Term(on_pods), ALL_EMPTY))
    term = Term(40 + TERM_MARGIN)
    assert write == RecordWrite(found, replace(PROPOSAL, first_term=term), term, ())


@pytest.mark.parametrize(
    ("node", "named"),
    [
        (BlankNode(PROPOSAL, empty=ALL_EMPTY), "new_cluster_if_empty"),
        (MayReplace(None, empty=ALL_EMPTY), "the first pod"),
        (MayReplace(PROPOSAL, empty=EmptyVolumes(ALL_EMPTY.blank, names(0, 1, 2, 3, 4))), "raftq-3, raftq-4"),
        (MayReplace(PROPOSAL, empty=EmptyVolumes(ALL_EMPTY.blank, None)), "Kubernetes API"),
        (MayReplace(PROPOSAL, empty=EmptyVolumes(new_volumes(0) | {record().members[1]}, names(0, 1))), "initial"),
        (MayReplace(PROPOSAL, Term(MAX_TERM_JUMP - 1), ALL_EMPTY), "refuse"),
    ],
    ids=["off", "no proposal", "silent pods", "unknown pods", "a volume may still adopt the record", "no term left"],
)
def test_cluster_is_not_replaced_without_proof_of_its_loss(node: BlankNode, named: str) -> None:
    step = decide_bootstrap(recorded(OLD), node)
    assert isinstance(step, InformNode)
    assert isinstance(step.lookup, RecordFound)
    assert (step.lookup.record, named in step.lookup.advice) == (record(OLD), True)


@pytest.mark.parametrize("new_cluster_if_empty", [False, True])
@pytest.mark.parametrize("holders", [None, names(0, 1, 2, 3)], ids=["unknown", "silent"])
def test_empty_cluster_is_not_offered_while_a_volume_may_hold_data(
    holders: frozenset[MemberId] | None, new_cluster_if_empty: bool
) -> None:
    node = BlankNode(PROPOSAL, empty=EmptyVolumes(ALL_EMPTY.blank, holders), new_cluster_if_empty=new_cluster_if_empty)
    step = decide_bootstrap(recorded(OLD), node)
    assert isinstance(step, InformNode)
    assert isinstance(step.lookup, RecordFound)
    assert ("kubectl" in step.lookup.advice, "salvage DIR" in step.lookup.advice) == (False, True)


def test_invalid_record_is_not_replaced_even_if_all_volumes_are_empty() -> None:
    step = decide_bootstrap(parse_config_map(config_map({"cluster": "old"})), MayReplace(PROPOSAL, empty=ALL_EMPTY))
    assert isinstance(step, InformNode)
    assert isinstance(step.lookup, RecordUnavailable)


@pytest.mark.parametrize(
    ("spec", "pods", "members", "holders"),
    [
        ({"replicas": 5}, names(0, 1, 2), names(), names(0, 1, 2, 3, 4)),
        ({"replicas": 2, "ordinals": {"start": 7}}, names(), names(), names(7, 8)),
        ({"replicas": 2}, names(0, 1, 4), names(), names(0, 1, 4)),
        ({"replicas": 2}, names(0, 1), names(0, 3), names(0, 1, 3)),
        (
            {"replicas": 2, "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}},
            names(0, 1),
            names(0, 3),
            names(0, 1),
        ),
        ({"replicas": 0}, names(0, 1), names(), None),
    ],
    ids=["not created yet", "first ordinal", "surplus pod", "retained volume", "deleted volume", "scaled to 0"],
)
def test_every_pod_that_may_have_a_volume_counts(
    spec: dict[str, Any], pods: frozenset[MemberId], members: frozenset[MemberId], holders: frozenset[MemberId] | None
) -> None:
    metadata = {"name": "raftq", "uid": "u", "resourceVersion": "1"}
    statefulset = msgspec.convert({"metadata": metadata, "spec": spec}, StatefulSet)
    assert possible_holders(replace(recorded(OLD), members=members), statefulset, pods) == holders


def test_stateful_set_that_is_being_deleted_proves_no_loss() -> None:
    metadata = {"name": "raftq", "uid": "u", "resourceVersion": "1", "deletionTimestamp": "2026-01-01T00:00:00Z"}
    statefulset = msgspec.convert({"metadata": metadata, "spec": {"replicas": 2}}, StatefulSet)
    assert possible_holders(recorded(OLD), statefulset, names(0, 1)) is None


def test_leader_records_changed_members_once() -> None:
    leader = ClusterNode(record(), leading_term=Term(1), members=names(0, 1, 2))
    write = decide_upkeep(recorded(MINE), leader)
    assert isinstance(write, RecordWrite)
    found = parse_config_map(config_map(written(write)))
    assert found.members == names(0, 1, 2)
    assert decide_upkeep(found, leader) == decide_upkeep(found, ClusterNode(record(), Term(1))) == UpToDate()
