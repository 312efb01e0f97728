"""Replaces a small file in one step, so that a reader sees either the old or the new content."""

import os
from contextlib import suppress
from functools import partial
from pathlib import Path


def replace_file(path: Path, content: bytes, mode: int | None = None) -> None:
    """Replace the file atomically, without fsync. Without `mode`, the umask sets its permissions. Raises `OSError`."""
    draft = path.with_name(f".{path.name}.{os.urandom(4).hex()}")
    try:
        with open(draft, "xb", opener=partial(os.open, mode=0o666 if mode is None else 0o600)) as file:
            file.write(content)
        if mode is not None:
            with suppress(OSError):  # SMB shares often refuse chmod, and the file is private already
                draft.chmod(mode)
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)
