"""Warns of mistakes in the use of `State`. They are not refused, because released programs may work."""

import functools
import json
import logging
from contextvars import ContextVar
from typing import Any, Protocol

log = logging.getLogger(__name__)


class RunningCall(Protocol):
    has_ended: bool


running_call: ContextVar[RunningCall | None] = ContextVar("running_call", default=None)
"""The call whose function has started the current task. Such a task can outlive the function."""


def is_in_function() -> bool:
    """Return whether the caller is part of a function that `State.run` is running."""
    call = running_call.get()
    return call is not None and not call.has_ended


def check_client_read() -> None:
    """Warn if the `Client` reads the document from within a function."""
    if is_in_function():
        warn_once(
            "a function of State.run reads through the Client, so its transaction does not protect that read, and the "
            "result can be outdated: use data.get or data.keys instead"
        )


def check_dictionary_keys(text: bytes) -> None:
    """Warn if an object in valid JSON has the same name twice."""
    if b"{" in text:
        json.loads(text, object_pairs_hook=_check_names, parse_int=str)


def _check_names(members: list[tuple[str, Any]]) -> None:
    if len(dict(members)) < len(members):
        warn_once(
            "data.put got a dictionary with two keys that are the same in JSON, as 7 and '7' are, so only the last one "
            "will be read: pass type= to data.get, such as type=dict[int, int], to get the original keys back"
        )


@functools.cache
def warn_once(message: str) -> None:
    """Log a warning, with the stack that shows the user's line, unless this process has already logged it."""
    log.warning(message, stack_info=True)
