"""Reads and raises this process's limit on open files."""

import contextlib
import sys

if sys.platform != "win32":
    import resource

MAX_OPEN_FILES = 65536
_MAX_OPEN_FILES_OF_MACOS = 10240
"""Highest soft limit on open files that macOS accepts, regardless of the hard limit."""


def open_file_limit() -> int:
    """Return the soft limit on open files, or `sys.maxsize` if there is none."""
    if sys.platform == "win32":
        return sys.maxsize
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def raise_open_file_limit() -> None:
    """Increase the soft limit on open files to `MAX_OPEN_FILES`. If the system's maximum is lower, use that.

    Sockets count as open files, and many systems allow only 1024 by default.
    """
    if sys.platform == "win32":
        return
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for most in (MAX_OPEN_FILES, _MAX_OPEN_FILES_OF_MACOS):
        wanted = most if hard == resource.RLIM_INFINITY else min(hard, most)
        if soft == resource.RLIM_INFINITY or soft >= wanted:
            return
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return
