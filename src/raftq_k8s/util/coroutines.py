"""Support for asynchronous methods that must note something at the moment of the call.

The body of an `async def` runs only once it is awaited. With `asyncio.wait_for`, `gather` or `create_task`, that can be
later. Such a method is therefore an ordinary function that returns a coroutine.
"""

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

_F = TypeVar("_F", bound=Callable[..., Coroutine[Any, Any, Any]])


def returns_coroutine(function: _F) -> _F:
    """Mark a function as asynchronous, for `unittest.mock` and, from Python 3.12, for `inspect`."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return function
