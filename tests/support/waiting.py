"""Waiting for a condition with a deadline."""

import time
from collections.abc import Callable
from typing import TypeVar

Found = TypeVar("Found")


class Unanswered(Exception):
    """No usable response. Expected while pods or routes change."""


def eventually(what: str, condition: Callable[[], Found | None], within_s: float, every_s: float = 0.05) -> Found:
    """Wait until `condition` returns a true value, and return it. `Unanswered` counts as false.

    It is tried once more after the deadline, in case this process was paused until then.
    """
    start = time.monotonic()
    last: object = None
    while True:
        is_last = time.monotonic() > start + within_s
        try:
            found = condition()
            if found:
                return found
            last = found
        except Unanswered as error:
            last = error
        if is_last:
            raise AssertionError(f"not within {within_s:g} s: {what} (last: {last!r})")
        time.sleep(every_s)
