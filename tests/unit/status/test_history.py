"""Which member's report of a leader change is believed."""

from copy import replace

import pytest

from raftq_k8s.status.history import merge_failovers
from raftq_k8s.status.node import Failover

FIRST = Failover(100.0, None, "old", 1, "first", 900.0)
ELECTED_AT = 200.0


def report(reason, duration_ms, *, late_s=0.0, cause=None):
    """Return a report of the election of `new` after `old`."""
    previous = None if reason == "first" else "old"
    return Failover(ELECTED_AT + late_s, previous, "new", 2, reason, duration_ms, cause)


SCENES = {
    "the winner's report matches its metrics": (
        {"new": report("silent", 460), "other": report("silent", 420), "old": report("deposed", 500)},
        report("silent", 460),
    ),
    "both followers stood still": (
        {"new": report("unknown", 26_900), "other": report("unknown", 26_900), "old": report("quorum-lost", 26_439)},
        report("quorum-lost", 26_439),
    ),
    "both followers stood still without noticing, as in version 0.15.0": (
        {"new": report("silent", 463), "other": report("silent", 460), "old": report("quorum-lost", 26_439)},
        report("quorum-lost", 26_439),
    ),
    "both followers stood still and the previous leader is down": (
        {"new": report("unknown", 26_900), "other": report("unknown", 26_950)},
        report("unknown", 26_900),
    ),
    "both followers restarted": (
        {"new": report("first", 700), "other": report("first", 900), "old": report("quorum-lost", 9_000)},
        report("quorum-lost", 9_000),
    ),
    "the winner stood still before the crash": (
        {"new": report("unknown", 26_000), "other": report("connection-lost", 80)},
        report("connection-lost", 80),
    ),
    "the winner was cut off before the crash": (
        {"new": report("silent", 26_000), "other": report("connection-lost", 80)},
        report("connection-lost", 80),
    ),
    "the other follower was cut off before the crash": (
        {"new": report("connection-lost", 80), "other": report("silent", 26_000)},
        report("connection-lost", 80),
    ),
    "the other follower stood still without noticing and was needed for the election": (
        {"new": report("connection-lost", 9_000), "other": report("silent", 56)},
        report("connection-lost", 9_000),
    ),
    "the other follower woke up just after the election": (
        {"new": report("silent", 2_000), "other": report("silent", 5, late_s=0.5)},
        report("silent", 2_000),
    ),
    "the only follower that ran was cut off until later": (
        {"new": report("first", 700), "other": report("silent", 26_000, late_s=20)},
        report("unknown", 26_000),
    ),
    "the previous leader was cut off until later": (
        {"new": report("silent", 460), "old": report("quorum-lost", 26_000, late_s=26)},
        report("silent", 460),
    ),
    "the previous leader lost the quorum and learned of the winner later": (
        {"new": report("unknown", 26_900), "old": report("quorum-lost", 30_000, late_s=4)},
        report("quorum-lost", 26_000),
    ),
    "the previous leader stepped down after the election": (
        {"new": report("first", 700), "old": report("quorum-lost", 6, late_s=26)},
        report("unknown", 6),
    ),
    "only the previous leader responds": ({"old": report("quorum-lost", 6)}, report("unknown", 6)),
    "all members stood still": (
        {"new": report("unknown", 4_600), "old": report("unknown", 4_500)},
        report("silent", 4_500),
    ),
    "the previous leader explains a handover": (
        {"new": report("transfer", 46), "other": report("transfer", 148), "old": report("transfer", 7, cause="why")},
        report("transfer", 46, cause="why"),
    ),
    "the winner had just restarted": (
        {"new": report("first", 5), "other": report("connection-lost", 80)},
        report("connection-lost", 80),
    ),
    "two members started later": (
        {"old": report("first", 12, late_s=800), "other": report("first", 12)},
        report("first", 12),
    ),
    "one member started later": ({"other": report("first", 12)}, replace(report("first", 12), reason="unknown")),
}


@pytest.mark.parametrize(("reports", "expected"), SCENES.values(), ids=SCENES)
def test_member_that_could_see_the_change_is_believed(reports, expected):
    for members in (list(reports), reversed(reports)):
        assert merge_failovers({member: [reports[member]] for member in members}) == (expected,)


def test_member_that_missed_a_leader_does_not_count_that_leadership_as_an_outage():
    second = report("silent", 460)
    third = Failover(300.0, "new", "other", 3, "connection-lost", 80.0)
    cut_off = replace(third, from_="old", reason="quorum-lost", duration_ms=100_000.0)
    assert merge_failovers({"old": [FIRST, cut_off], "other": [FIRST, second, third]}) == (FIRST, second, third)
