"""Parses the setting `expire_keys`. It refuses whatever could be read in two ways, because a mistake deletes data.

A prefix must end with a separator, so that `order` cannot delete `orders-total`. It has no `=`, so that the typo
`a/=1h;b/=2h` is not one valid rule, and no `$`, which Kubernetes expands in a pod's variables. An invisible character
from the clipboard would make it match no key. The chart repeats these checks in `templates/checks/_expiry.tpl`.
"""

import re
from collections.abc import Mapping
from itertools import pairwise
from typing import Final

from raftq_k8s.config.settings import ConfigError

MAX_PERIOD_S: Final = 366 * 86400
_UNITS_S: Final = {"d": 86400, "h": 3600, "m": 60, "s": 1}
_PREFIX: Final = re.compile(r"[^ $]*[/:._-]")
_PERIOD: Final = re.compile(r"(?P<number>[1-9][0-9]{0,7})(?P<unit>[smhd])")
_AROUND: Final = re.compile(r"\A[\s\u200b\ufeff]+|[\s\u200b\ufeff]+\z")
"""Whitespace, zero-width spaces and byte order marks at the ends of a text."""


def parse_expiry_rules(text: str) -> dict[str, int]:
    """Return the period of each prefix in seconds. Raises `ConfigError`."""
    rules = [_parse_rule(item) for part in text.split(",") if (item := _AROUND.sub("", part))]
    for first, second in pairwise(sorted(prefix for prefix, _ in rules)):
        if second.startswith(first):
            raise ConfigError(f"the prefixes {first!r} and {second!r} in the expire_keys setting overlap: remove one")
    return dict(rules)


def _parse_rule(item: str) -> tuple[str, int]:
    prefix, _, period = (_AROUND.sub("", part) for part in item.partition("="))
    if _PREFIX.fullmatch(prefix) and prefix.isprintable() and (found := _PERIOD.fullmatch(period)):
        period_s = int(found["number"]) * _UNITS_S[found["unit"]]
        if period_s <= MAX_PERIOD_S:
            return prefix, period_s
    raise ConfigError(
        f"invalid entry {item!r} in the expire_keys setting: use the form PREFIX=PERIOD, such as order/=1h. "
        "The prefix must end with one of /:._- and have no space, invisible character, comma, = or $. The period is a "
        "whole number with the unit s, m, h or d, from 1s to 366d"
    )


def format_expiry_rules(periods_s: Mapping[str, int]) -> str:
    """Return the rules as a value of `expire_keys`. Rules that mean the same have the same text."""
    rules = []
    for prefix, period_s in sorted(periods_s.items()):
        unit = next(unit for unit, unit_s in _UNITS_S.items() if period_s % unit_s == 0)
        rules.append(f"{prefix}={period_s // _UNITS_S[unit]}{unit}")
    return ",".join(rules)
