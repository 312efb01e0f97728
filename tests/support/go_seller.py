"""Builds and checks the ticket seller in Go. A test that uses this module needs the mark of `prerequisites.GO`."""

import os
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

from tests.support import processes
from tests.support.paths import REPOSITORY

GO_EXAMPLE = REPOSITORY / "examples" / "tickets_go"

_VARIABLES = {
    "CGO_ENABLED": "0",
    "GOTOOLCHAIN": "local",
    "GOROOT": "",
    # The first build compiles much of the standard library, which is faster without optimizations.
    "GOFLAGS": "-buildvcs=false '-gcflags=all=-N -l -dwarf=false' '-ldflags=-s -w'",
    "GOGC": "400",
}


def run(*command: str, folder: Path = GO_EXAMPLE) -> str:
    """Run a Go tool, and return its output. Fail if the tool does."""
    variables = {"GOCACHE": f"{sys.prefix}/tools/go-cache", **os.environ, **_VARIABLES}
    done = processes.run(command, cwd=folder, env=variables, capture_output=True, text=True)
    output: str = done.stdout + done.stderr
    assert done.returncode == 0, output
    return output


def build(folder: Path, replacements: Mapping[str, str] | None = None) -> list[str]:
    """Build the seller in `folder`, with these changes to its source. Return the command that starts it."""
    source = (GO_EXAMPLE / "main.go").read_text()
    for old, new in (replacements or {}).items():
        assert source.count(old) == 1, f"main.go must contain {old!r} once"
        source = source.replace(old, new)
    (folder / "main.go").write_text(source)
    shutil.copy(GO_EXAMPLE / "go.mod", folder)
    run("go", "build", "-o", "seller", ".", folder=folder)
    return [str(folder / "seller")]
