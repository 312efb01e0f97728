"""Keeps the records of trials (`wrapper/trial.py`) across restarts of the wrapper's container.

The file is in `/dev/shm`. That directory belongs to the pod and not to the container, and is writable even if the root
file system is not, so the manifest needs no volume.
"""

import contextlib
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from raftq_k8s.util.replace_file import replace_file

_FOLDER = Path("/dev/shm")


class TrialFile:
    def __init__(self, container: str, folder: Path = _FOLDER) -> None:
        """Select the file of `container`, which is the identity from `wrapper/container.py`."""
        pod_uid, name, *_ = container.split("/")
        self.path = folder / f"raftq-trials-{pod_uid}-{name}"  # with `hostIPC`, all pods of a node share the folder
        self._written: Mapping[str, Any] | None = None

    def read(self) -> dict[str, Any] | None:
        """Return the stored value, or `None` if the file is missing or damaged."""
        with contextlib.suppress(OSError, ValueError):
            match json.loads(self.path.read_bytes()):
                case {"trials": list(), "has_passed": bool()} as stored:
                    self._written = stored
                    return dict(stored)
                case _:
                    pass
        return None

    def write(self, value: Mapping[str, Any]) -> None:
        """Replace the file, unless it already has this value. May raise `OSError`."""
        if value == self._written:
            return
        replace_file(self.path, json.dumps(value).encode(), 0o600)
        self._written = value
