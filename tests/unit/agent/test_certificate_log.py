"""The agent logs an expiring certificate once a day."""

import pytest

from raftq_k8s.agent.certificate_log import CertificateLog
from raftq_k8s.util.certificate_expiry import CertificateExpiry

HOUR_S = 3600


@pytest.mark.parametrize("name", ["http", "members"])
def test_warning_is_daily_and_the_expiry_is_an_error_at_once(name, caplog):
    log = CertificateLog(lambda: {name: CertificateExpiry(expires_at=40 * HOUR_S, warn_at=10 * HOUR_S)})
    logged = []
    for hour in range(70):
        caplog.clear()
        log.check(hour * HOUR_S)
        logged += [(hour, each.levelname) for each in caplog.records]
    assert logged == [(10, "WARNING"), (34, "WARNING"), (40, "ERROR"), (64, "ERROR")]


def test_daily_certificate_that_is_renewed_in_time_is_never_logged(caplog):
    loaded = {}
    log = CertificateLog(lambda: loaded)
    for hour in range(100):
        if hour % 16 == 0:
            loaded["http"] = CertificateExpiry.of_chain([(hour * HOUR_S, (hour + 24) * HOUR_S)])
        log.check(hour * HOUR_S)
    assert caplog.records == []
