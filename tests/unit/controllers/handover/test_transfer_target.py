"""Who should lead next."""

import pytest

from raftq_k8s.controllers.handover.transfer_target import (
    MAX_SUCCESSOR_LAG,
    UNSELECTED,
    Peer,
    PodHealth,
    choose_successor,
    connected_voters,
)
from raftq_k8s.node.status import MemberStatus, TransferCause

WORST_LAST = [
    Peer(name="raftq-22", preference=(5, True)),
    Peer(name="raftq-21", preference=(5, False)),
    Peer(name="raftq-20", preference=(4, True)),
    Peer(name="raftq-9", since_leading_s=1.0, pod_age_s=5.0),
    Peer(name="raftq-11"),
    Peer(name="raftq-10", answered=False, preference=(9, True)),
    Peer(name="raftq-8", outdated=True, preference=(9, True)),
    Peer(name="raftq-14", is_starting=True, pod_age_s=25.0, preference=(9, True)),
    Peer(name="raftq-13", is_starting=True, pod_age_s=5.0, preference=(9, True)),
    Peer(name="raftq-7", since_attempt_s=40.0),
    Peer(name="raftq-6", since_attempt_s=30.0),
    Peer(name="raftq-1", volume_full=True),
    Peer(name="raftq-5", pod=PodHealth(False)),
    Peer(name="raftq-4", reaches_api=False),
    Peer(name="raftq-30", since_attempt_s=1.0),
    Peer(name="raftq-3", application_healthy=False),
    Peer(name="raftq-31", pod=UNSELECTED),
    Peer(name="raftq-2", pod=PodHealth(True, terminating=True)),
    Peer(name="raftq-0", caught_up=False),
    Peer(name="raftq-12", disk_wait_s=2.0, preference=(9, True)),
]
PLANNED = {"shutdown", "requested"}


@pytest.mark.parametrize("count", range(1, len(WORST_LAST)))
def test_first_difference_decides_at_a_shutdown(count):
    worse, better = WORST_LAST[count], WORST_LAST[count - 1]
    assert choose_successor([worse, better], TransferCause.SHUTDOWN) == better


@pytest.mark.parametrize(
    ("facts", "causes"),
    [
        ({}, set(TransferCause)),
        ({"disk_wait_s": 9.0}, set(TransferCause)),
        ({"is_starting": True}, set(TransferCause)),
        ({"reaches_api": None}, set(TransferCause) - {"api-unreachable"}),
        ({"reaches_api": False}, {*PLANNED, "application-unhealthy", "pod-not-selected", "disk-full"}),
        ({"pod": PodHealth(False)}, {*PLANNED, "application-unhealthy", "pod-not-selected", "disk-full"}),
        ({"pod": None}, {*PLANNED, "application-unhealthy", "pod-not-selected", "disk-full"}),
        ({"pod": PodHealth(True, terminating=True)}, {*PLANNED, "disk-full"}),
        ({"pod": UNSELECTED}, PLANNED),
        ({"application_healthy": False}, {*PLANNED, "disk-full"}),
        ({"volume_full": True}, set(TransferCause) - {"disk-full", "disk-stalled", "preference"}),
        ({"caught_up": False}, PLANNED),
        ({"may_lead": False}, set()),
    ],
)
def test_cause_determines_who_is_acceptable(facts, causes):
    peer = Peer(name="raftq-1", **{"reaches_api": True} | facts)
    assert {cause for cause in TransferCause if choose_successor([peer], cause)} == causes


def test_revision_matters_only_at_a_shutdown():
    preferred = Peer(name="raftq-2", outdated=True, preference=(1, False))
    assert choose_successor([Peer(name="raftq-1"), preferred], TransferCause.PREFERENCE) == preferred


def test_only_other_connected_voters_are_peers():
    def member(ordinal, kind="voter", connected=True, lag=0):
        return MemberStatus(f"raftq-{ordinal}", "i", kind, connected, 1, lag, 1.0, 1.0, None)

    members = [member(0, lag=MAX_SUCCESSOR_LAG + 1), member(1, "learner"), member(2), member(3, connected=False)]
    peers = connected_voters("raftq-2", [*members, member(4)])
    assert peers == [Peer(name="raftq-0", caught_up=False), Peer(name="raftq-4")]
