"""A certificate gets a warning only when its renewal is overdue."""

import pytest

from raftq_k8s.util.certificate_expiry import CertificateExpiry

DAY_S = 86_400


@pytest.mark.parametrize(
    ("lifetime_days", "days_left", "state"),
    [
        (365, 14.1, "valid"),
        (365, 13.9, "expiring"),
        (365, 0, "expired"),
        (30, 10, "valid"),  # cert-manager renews it now
        (30, 5, "expiring"),
        (1, 0.3, "valid"),
        (1, 0.1, "expiring"),
        (1, -1, "expired"),
    ],
)
def test_warning_begins_later_for_a_short_lifetime(lifetime_days, days_left, state):
    assert CertificateExpiry.of_chain([(-lifetime_days * DAY_S, 0)]).state(-days_left * DAY_S) == state


def test_fresh_short_lived_certificate_does_not_hide_its_expiring_ca():
    assert CertificateExpiry.of_chain([(0, DAY_S), (-3650 * DAY_S, 10 * DAY_S)]).state(0) == "expiring"
