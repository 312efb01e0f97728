"""Limits that keep one namespace or client from using up what all singletons share."""

import msgspec


class NamespaceLimits(msgspec.Struct, frozen=True):
    """The limits that apply to each namespace. The value 0 means no limit."""

    elections: int = 0
    candidates: int = 0
    joins_per_s: int = 0
