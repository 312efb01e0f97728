"""Every reason for a change of leader has one short wording."""

import pytest

from raftq_k8s.status.change_reasons import CHANGE_REASONS, describe_change
from raftq_k8s.status.node import Failover, TransferCause


def test_every_cause_has_a_short_wording_of_its_own():
    texts = [each.text for each in CHANGE_REASONS.values()]
    assert set(TransferCause) <= CHANGE_REASONS.keys()
    assert len(set(texts)) == len(texts)
    assert max(map(len, texts)) <= 30


@pytest.mark.parametrize(
    ("reason", "cause", "expected"),
    [
        ("silent", None, CHANGE_REASONS["silent"].text),
        ("transfer", "shutdown", CHANGE_REASONS["shutdown"].text),
        ("newer", None, "newer"),
        ("transfer", "newer", "handover: newer"),
    ],
)
def test_cause_wins_over_reason_and_unknown_codes_are_kept(reason, cause, expected):
    assert describe_change(Failover(0.0, "a", "b", 2, reason, 1.0, cause)) == expected
