"""Parses the setting `expire_keys`. It refuses whatever could be read in two ways, because a mistake deletes data.

A prefix must end with a separator, so that `order` cannot delete `orders-total`. It has no `=`, so that the typo
`a/=1h;b/=2h` is not one valid rule, and no `$`, which Kubernetes expands in a pod's variables.
"""

import re
from itertools import pairwise
from typing import Final

from raftq_k8s.config.settings import ConfigError

MAX_PERIOD_S: Final = 366 * 86400
_UNITS_S: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}
_RULE: Final = re.compile(r"(?P<prefix>[^\s=$]*[/:._-])\s*=\s*(?P<number>[1-9][0-9]{0,7})(?P<unit>[smhd])")


def parse_expiry_rules(text: str) -> dict[str, int]:
    """Return the period of each prefix in seconds. Raises `ConfigError`."""
    rules: list[tuple[str, int]] = []
    for item in filter(None, (part.strip() for part in text.split(","))):
        found = _RULE.fullmatch(item)
        if found is None or (period_s := int(found["number"]) * _UNITS_S[found["unit"]]) > MAX_PERIOD_S:
            raise ConfigError(
                f"invalid entry {item!r} in the expire_keys setting: use the form PREFIX=PERIOD, such as order/=1h. "
                "The prefix must end with one of /:._- and have no space, comma, = or $. The period is a whole number "
                "with the unit s, m, h or d, from 1s to 366d"
            )
        rules.append((found["prefix"], period_s))
    for first, second in pairwise(sorted(prefix for prefix, _ in rules)):
        if second.startswith(first):
            raise ConfigError(f"the prefixes {first!r} and {second!r} in the expire_keys setting overlap: remove one")
    return dict(rules)
