"""Decisions of the Redis example's keeper that the model does not reach or does not judge."""

from copy import replace

from examples.redis_replicas.keeper.rules import (
    Change,
    Cluster,
    Command,
    HandOver,
    Phase,
    Report,
    Server,
    State,
    Wait,
    decide,
)

TERM = 5


def detached(name: str, mark_term: int = 4, *, is_intact: bool = False) -> Report:
    """Return the report of a member with one key, whose last primary was pod-0."""
    server = Server(name, mark_term, "pod-0" if mark_term else "", name, 0, 1, is_source=False, is_linked=False)
    return Report(name, State(name, Phase.DETACHED, TERM, is_intact), server)


def lead(own: Report, *others: Report, size: int = 3) -> Change | HandOver | Wait | None:
    members = frozenset(f"pod-{number}" for number in range(size))
    cluster = Cluster(TERM, own.name, members, members - {own.name}, was_transferred=True)
    return decide(own, {report.name: report for report in others}, cluster, detached_for_s=0)


def takes_data_of(name: str, decision: object) -> bool:
    return isinstance(decision, Change) and decision.state.wanted_run == name


def test_leader_names_the_member_for_which_it_waits() -> None:
    decision = lead(detached("pod-0"), detached("pod-1"))
    assert isinstance(decision, Wait)
    assert "pod-2" in decision.reason


def test_several_imports_need_a_choice() -> None:
    first, second, third = (detached(f"pod-{number}", mark_term=0) for number in range(3))
    assert isinstance(lead(first, second, third), Wait)
    assert takes_data_of("pod-2", lead(first, second, replace(third, is_chosen=True)))


def test_data_from_another_raft_cluster_needs_a_choice() -> None:
    first, *others = (detached(f"pod-{number}", mark_term=TERM + 1) for number in range(3))
    assert isinstance(lead(first, *others), Wait)
    choice = lead(replace(first, is_chosen=True), *others)
    assert isinstance(choice, Change)
    promotion = lead(replace(first, state=choice.state, is_chosen=True), *others)
    assert isinstance(promotion, Change)
    assert promotion.command is Command.PROMOTE


def test_server_that_has_lost_its_mark_is_not_intact() -> None:
    unmarked = detached("pod-2", mark_term=0, is_intact=True)
    assert isinstance(lead(detached("pod-1", is_intact=True), unmarked, Report("pod-0")), Wait)


def test_leader_waits_for_a_silent_member_but_not_for_a_failed_server() -> None:
    replicas = detached("pod-1", is_intact=True), detached("pod-2", is_intact=True)
    assert isinstance(lead(*replicas), Wait)
    assert takes_data_of("pod-1", lead(*replicas, Report("pod-0")))


def test_report_of_a_removed_member_does_not_count() -> None:
    assert isinstance(
        lead(detached("pod-1", is_intact=True), detached("pod-3", is_intact=True), Report("pod-0"), Report("pod-2")),
        Wait,
    )


def test_intact_replica_of_an_earlier_primary_does_not_delay_the_last_primary() -> None:
    outdated = detached("pod-2", mark_term=3, is_intact=True)
    assert takes_data_of("pod-0", lead(detached("pod-0"), detached("pod-1"), outdated))


def test_interrupted_promotion_waits_for_another_running_server() -> None:
    own = detached("pod-0", is_intact=True)
    promotion = Change(replace(own.state, phase=Phase.PRIMARY, promoted_in=TERM), Command.PROMOTE)
    own = replace(own, state=replace(promotion.unfinished(own.state), phase=Phase.DETACHED))
    assert isinstance(lead(own, Report("pod-1"), size=2), Wait)
    assert lead(own, detached("pod-1"), size=2) == HandOver("pod-1")


def test_leader_without_a_server_offers_the_leadership_to_each_running_server_with_the_newest_first() -> None:
    others = detached("pod-1", mark_term=2), Report("pod-2"), detached("pod-3"), detached("pod-4", mark_term=3)
    assert lead(Report("pod-0"), *others, size=5) == HandOver("pod-3", ("pod-4", "pod-1"))


def test_restarted_primary_offers_the_leadership_last_to_a_member_without_a_server() -> None:
    own = detached("pod-0")
    own = replace(own, state=replace(own.state, promoted_in=TERM))
    assert lead(own, Report("pod-1"), detached("pod-2")) == HandOver("pod-2", ("pod-1",))
