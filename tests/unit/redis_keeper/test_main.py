"""The settings of the Redis example's keeper."""

import pytest

from examples.redis_replicas.keeper.__main__ import read_timeout_s


def test_values_without_the_variable_keep_the_timeout_of_five_seconds() -> None:
    assert read_timeout_s({}) == 5


@pytest.mark.parametrize(("text", "seconds"), [("1", 1), ("7.5", 7.5), ("30", 30)])
def test_variable_sets_the_timeout(text: str, seconds: float) -> None:
    assert read_timeout_s({"REDIS_TIMEOUT_SECONDS": text}) == seconds


@pytest.mark.parametrize("text", ["", "30s", "0", "0.5", "-5", "nan", "inf"])
def test_invalid_timeout_stops_the_keeper_and_is_named(text: str) -> None:
    with pytest.raises(SystemExit, match=f"REDIS_TIMEOUT_SECONDS.*{text!r}"):
        read_timeout_s({"REDIS_TIMEOUT_SECONDS": text})
