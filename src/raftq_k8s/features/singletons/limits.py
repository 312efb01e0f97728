"""Limits that keep one namespace or client from using up what all singletons share. This module does no I/O."""

import msgspec


class NamespaceLimits(msgspec.Struct, frozen=True):
    """The limits that apply to each namespace. The value 0 means no limit."""

    elections: int = 0
    candidates: int = 0
    joins_per_s: int = 0


class LimitReached(Exception):
    """A request was refused because of a configured limit, and had no effect.

    `setting` is the name of the setting that holds the limit.
    """

    def __init__(self, setting: str, reason: str) -> None:
        super().__init__(reason)
        self.setting = setting
