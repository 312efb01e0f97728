import time
from datetime import UTC, datetime

import pytest

from raftq_k8s.util.timestamp import rfc3339, seconds_since


def test_time_is_written_in_utc() -> None:
    assert rfc3339(1_764_105_600) == "2025-11-25T21:20:00Z"


def test_default_is_now() -> None:
    assert abs(datetime.fromisoformat(rfc3339()) - datetime.now(UTC)).total_seconds() < 60


@pytest.mark.parametrize("past_s", [-60, 0, 60])
def test_age_of_a_time_is_never_too_long(past_s: int) -> None:
    now = time.time()
    assert max(0.0, past_s - 2.0) <= seconds_since(rfc3339(now - past_s)) <= max(0.0, past_s + time.time() - now)


def test_age_of_something_else_is_unknown() -> None:
    with pytest.raises(ValueError, match="yesterday"):
        seconds_since("yesterday")
