"""Writes a marker to the container's termination log, so that the agents can tell that a singleton has exited.

When a container exits, for whatever reason, the kubelet copies this file into the pod's status. The Raft log identifies
a start by the digest of its key. The file contains the same digest from before the program starts until the agents know
that it has exited. Agents with permission to read the pod can therefore tell, without comparing clocks, which start
exited with the container (`features/singletons/program_end.py`).

The file belongs to the program, so the wrapper adds its line only while the file is empty and no program is running,
and removes the line once it has reported the exit. Anything that the program has written is kept. If the program wrote
nothing, the file is empty again, so `terminationMessagePolicy: FallbackToLogsOnError` still works.
"""

import contextlib
import re
from hashlib import sha256
from pathlib import Path

_LINE = "raftq run could not report the program's exit to the agents: see this container's log [start {}]\n"
"""The marker line. Agents parse only the `[start …]` suffix, so the wording may vary between versions."""
_NAMED = re.compile(r"[^\n]*\[start ([0-9a-f]{64})\]\n")
_SHOWN_BYTES = 4096
"""Maximum number of bytes that the kubelet copies from the end of a termination log into the pod's status."""


def named_start(message: str) -> bytes | None:
    """Extract DIGEST from a termination message whose first line ends in `[start DIGEST]`. Otherwise return `None`."""
    found = _NAMED.match(message)
    return None if found is None else bytes.fromhex(found[1])


class TerminationLog:
    def __init__(self, file: Path) -> None:
        self._file = file
        self._line = b""
        """The line that this process last wrote, or tried to write, to the file."""

    def name_start(self, key: str | None) -> None:
        """Write a marker to the termination log that identifies the program's current run.

        If `key` is `None`, remove the marker instead.

        Errors are ignored. The agents then rely on other proof of the program's exit, or on the expiry of its lease.
        """
        line = b"" if key is None else _LINE.format(sha256(key.encode()).hexdigest()).encode()
        if line != self._line:
            with contextlib.suppress(OSError):
                self._replace_line(line)
            self._line = line

    def _replace_line(self, line: bytes) -> None:
        with self._file.open("r+b") as file:
            content = file.read(_SHOWN_BYTES + 1)
            is_ours = self._line != b"" and content.startswith(self._line)
            if (content and not is_ours) or len(content) > _SHOWN_BYTES:
                return
            file.seek(0)
            file.write(line + content[len(self._line) :])
            file.truncate()
