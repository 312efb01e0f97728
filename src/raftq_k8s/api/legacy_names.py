"""Deprecated names from the first 0.1.0 release. The API keeps these names so that old clients still work.

Deprecated fields are declared in their structs: `heard_ms` in `cluster.py`, and `ask_left_ms` in
`features/application/hooks.py`. This module has the names that appear as values in fields and metric labels. A field
with a single value cannot hold both names, so an error has the current name in `type` and the deprecated one in
`earlier_type`.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final, TypeVar

_T = TypeVar("_T")

PROBLEM_KINDS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "body-timeout": "body-too-slow",
        "forbidden": "not-from-here",
        "invalid-token": "token-wrong",
        "malformed-body": "broken-body",
        "not-started": "not-ready",
        "patch-too-expensive": "too-much-to-merge",
        "precondition-failed": "not-as-expected",
        "reply-expired": "reply-forgotten",
        "too-many-streams": "too-many-listeners",
    }
)
"""Maps the current name of an error type (the last part of `type`) to its deprecated name."""
FRAME_KINDS: Final[Mapping[str, str]] = MappingProxyType({"tls-dialed": "tls-dialled"})
"""Maps current values of the metric label `kind` to deprecated ones.

`raftq_invalid_frames_total` uses the current values, and `raftq_bad_frames_total` uses the deprecated ones.
"""
OUTCOMES: Final[Mapping[str, str]] = MappingProxyType({"rejected": "refused"})
"""Maps the current name of a write outcome to its deprecated name.

`/v1/status` reports both names. Metrics use only the current one, so that a sum does not count a write twice.
"""


def renamed(values: Mapping[str, _T], names: Mapping[str, str]) -> dict[str, _T]:
    """Return a copy of `values` with deprecated names as its keys. A key that is not in `names` stays unchanged."""
    return {names.get(name, name): value for name, value in values.items()}


def under_both_names(values: Mapping[str, _T], names: Mapping[str, str]) -> dict[str, _T]:
    return {**values, **{earlier: values[name] for name, earlier in names.items() if name in values}}
