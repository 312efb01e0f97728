"""The setting `expire_keys` ignores spaces, and refuses whatever could be read in two ways."""

import pytest

from raftq_k8s.config.expiry_rules import MAX_PERIOD_S, format_expiry_rules, parse_expiry_rules
from raftq_k8s.config.settings import ConfigError


@pytest.mark.parametrize(
    ("text", "periods_s"),
    [
        ("", {}),
        (" , ", {}),
        ("a/=1s,a:=2m,a.=3h,a_=4d,a-=366d", {"a/": 1, "a:": 120, "a.": 10800, "a_": 345600, "a-": MAX_PERIOD_S}),
        (" a/ = 1h ,\n\ufeffb/\u00a0=\t1m\u200b,", {"a/": 3600, "b/": 60}),
        ("order/=1s,orders/=1s,größe/=1s", {"order/": 1, "orders/": 1, "größe/": 1}),
    ],
)
def test_each_prefix_gets_its_period_in_seconds(text: str, periods_s: dict[str, int]) -> None:
    assert parse_expiry_rules(text) == periods_s


@pytest.mark.parametrize(
    "entry",
    [
        *("a/", "a/=", "=1h", "a=1h", "a b/=1h", "a\u2003b/=1h", "a\u200eb/=1h", "a\0/=1h", "$(A)/=1h", "a/=1h;b/=2h"),
        *("a/=60", "a/=0s", "a/=-1h", "a/=1.5h", "a/=1H", "a/=1 h", "a/=1h30m", "a/=\u0661h", "a/=367d", "a/=8785h"),
    ],
)
def test_invalid_entry_is_named(entry: str) -> None:
    with pytest.raises(ConfigError) as refused:
        parse_expiry_rules(f"good/=1h, {entry}")
    assert repr(entry) in str(refused.value)


@pytest.mark.parametrize("text", ["a/=1h,a/=1h", "a/=1h, a/ =2h", "a/b/=1h,b/=1h,a-=1h,a/=1h"])
def test_overlapping_prefixes_are_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="overlap"):
        parse_expiry_rules(text)


def test_rules_that_mean_the_same_are_formatted_alike() -> None:
    assert format_expiry_rules(parse_expiry_rules("d/=61s, c/=5400s, b/=48h, a/=60m")) == "a/=1h,b/=2d,c/=90m,d/=61s"
