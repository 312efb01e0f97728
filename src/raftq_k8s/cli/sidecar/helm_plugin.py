"""Shows the command's messages under Helm 4, which discards the standard error of a post-renderer.

See `runPostrenderer` in Helm's `internal/plugin/runtime_subprocess.go`. The messages go straight to Helm's own standard
error if this process can open it safely. Otherwise they go to standard output, in a form that Helm quotes:

- A refusal becomes an invalid document separator. The command then exits with 0, and Helm fails with that line.
- A note becomes a hook of an unknown type, which Helm logs and leaves out of the release.
"""

import io
import json
import os
import re
import stat
import sys
from collections.abc import Callable
from contextlib import redirect_stderr
from pathlib import Path


def run_for_helm(command: Callable[[], int | str]) -> int:
    """Run a command, pass its standard error on to the user of Helm, and return the exit code for Helm.

    The command returns an argument for `sys.exit`: an exit code, or an error message.
    """
    with redirect_stderr(io.StringIO()) as captured:
        code = command()
        if isinstance(code, str):
            print(code, file=sys.stderr)
            code = 1
    messages = captured.getvalue()
    if not messages or _write_to_helms_stderr(messages):
        return code
    sys.stdout.buffer.write((_as_invalid_separator(messages) if code else _as_unknown_hooks(messages)).encode())
    return 0


def _write_to_helms_stderr(text: str) -> bool:
    """Return whether the text was written. A system without /proc can only write to the terminal."""
    helm = Path(f"/proc/{os.getppid()}")
    try:
        if not helm.exists():
            path = Path("/dev/tty")
        elif _can_share_stderr(helm):
            path = helm / "fd/2"
        else:
            return False
        # Without O_NONBLOCK, opening a named pipe whose reader has left would wait forever.
        descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | getattr(os, "O_NONBLOCK", 0))
        with os.fdopen(descriptor, "w", encoding="utf-8", errors="replace") as stream:
            stream.write(text)
    except OSError:
        return False
    return True


def _can_share_stderr(process: Path) -> bool:
    """Return whether text that is written to the standard error of a process in /proc stays there."""
    found = (process / "fd/2").stat()
    if os.path.samestat(found, os.fstat(2)):  # the parent is a wrapper script, whose messages Helm discards too
        return False
    if not stat.S_ISREG(found.st_mode):
        return True
    # Helm has its own position in a file, so it would overwrite the text unless it appends.
    fields = dict(line.split(":", 1) for line in (process / "fdinfo/2").read_text().splitlines())
    return bool(int(fields["flags"], 8) & os.O_APPEND)


def _as_invalid_separator(refusal: str) -> str:
    return f"\n\n--- {' '.join(refusal.split())}\n"


def _as_unknown_hooks(notes: str) -> str:
    documents = []
    for note in re.split(r"\n(?! {4})", notes.replace("\\\n", "").strip()):  # an indented line continues a note
        metadata = {"name": "raftq-note", "annotations": {"helm.sh/hook": " ".join(note.split())}}
        documents.append(f"---\n{json.dumps({'apiVersion': 'v1', 'kind': 'ConfigMap', 'metadata': metadata})}\n")
    return "".join(documents)
