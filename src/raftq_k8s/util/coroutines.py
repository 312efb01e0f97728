"""Support for asynchronous methods that must note something at the moment of the call.

The body of an `async def` runs only once it is awaited. With `asyncio.wait_for`, `gather` or `create_task`, that can be
later and in another task. Such a method is therefore an ordinary function that returns a coroutine.
"""

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

_F = TypeVar("_F", bound=Callable[..., Coroutine[Any, Any, Any]])


def returns_coroutine(function: _F) -> _F:
    """Mark a function as asynchronous, so that frameworks and `unittest.mock` treat it like an `async def`."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return function


def calling_task() -> "asyncio.Task[Any] | None":
    """Return the current task, or `None` outside of a task, such as on a thread without an event loop."""
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None
