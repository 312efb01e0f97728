"""Measures the memory that stays in use as long as no garbage collection runs."""

import gc
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import contextmanager

_LARGE_BYTES = 16 << 10


@contextmanager
def without_collector() -> Iterator[Callable[[], int]]:
    """Switch the garbage collector off. Yield a function that sums up the large new blocks that are still allocated."""
    gc.disable()
    tracemalloc.start()
    try:
        yield lambda: sum(each.size for each in tracemalloc.take_snapshot().traces if each.size >= _LARGE_BYTES)
    finally:
        tracemalloc.stop()
        gc.enable()
