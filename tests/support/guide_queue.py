"""The queue and its worker from docs/keep-state.md, for tests that count repeated jobs."""

from collections import Counter
from collections.abc import Iterable

from tests.support.documented_commands import blocks

UNCLAIMED_UNTIL = 9_999_999_999
"""The `until` that the guide's `submit` stores."""


def queue_source() -> str:
    """Return the guide's code from `submit` to `work`. It needs the names `State`, `raftq` and `state`."""
    texts = [block.text for block in blocks() if (block.page, block.language) == ("docs/keep-state.md", "python")]
    [queue] = [text for text in texts if "async def submit(" in text]
    [worker] = [text for text in texts if "async def work(" in text]
    return f"{queue}\n{worker}"


def count_repeats(performed: Iterable[object]) -> int:
    return sum(times - 1 for times in Counter(performed).values())
