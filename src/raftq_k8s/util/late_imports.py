"""Decides when a process imports its modules.

A command uses few of the modules that it could need, so it imports each one on first use. An agent, a proxy and the
wrapper do the opposite, and import everything before they serve. A later import would delay their heartbeats, and would
fail if no file descriptor is free. `tests/integration/test_late_imports.py` checks this.

Python's own library imports some modules only on first use, so this module lists those that raftq can reach.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import import_module

CODECS = (
    "encodings.idna",
    "encodings.punycode",
    "encodings.utf_8_sig",
    *(f"encodings.utf_{bits}{order}" for bits in (16, 32) for order in ("", "_be", "_le")),
)
"""The codecs of host names, and of the text that `text_input.py` accepts."""
_FOR_TRACEBACKS = ("_colorize", "_suggestions", "ast", "linecache", "tokenize", "tracemalloc", "unicodedata")
_FOR_EVENT_LOOPS = ("concurrent.futures.thread", "glob")
"""`asyncio.to_thread` needs the first, and `Path.glob` the second."""


def preload(*modules: str) -> None:
    """Import the modules now. Those that this Python does not have are skipped, because some are its internals."""
    for name in modules:
        with suppress(ModuleNotFoundError):
            import_module(name)


def preload_standard_library() -> None:
    """Import what Python would import later in an agent or a proxy."""
    preload(*CODECS, *_FOR_TRACEBACKS, *_FOR_EVENT_LOOPS)


@contextmanager
def lazy_imports() -> Iterator[None]:
    """Make the imports at the top of each module that is loaded in the `with` block lazy."""
    before = sys.get_lazy_imports()
    sys.set_lazy_imports("all")
    try:
        yield
    finally:
        sys.set_lazy_imports(before)
