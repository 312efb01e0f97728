"""Builds and checks the ticket seller in Go. A test that uses this module needs the mark of `prerequisites.GO`."""

import os
import re
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

from tests.support import processes
from tests.support.paths import REPOSITORY
from tests.support.ticket_sales import replace_once

GO_EXAMPLE = REPOSITORY / "examples" / "tickets_go"
REAL_AGENT_TESTS = REPOSITORY / "tests" / "support" / "programs" / "real_agent_test.go"

# The first build compiles much of the standard library, which is faster without optimizations.
_FLAGS = "-buildvcs=false -tags=netgo '-gcflags=all=-N -l -dwarf=false' '-ldflags=-s -w'"
_VARIABLES = {"GOTOOLCHAIN": "local", "GOROOT": "", "GOGC": "400", "CGO_ENABLED": "0", "GOFLAGS": _FLAGS}
if shutil.which("cc"):
    # `go test -race` needs cgo. If all builds use the race detector, the standard library is compiled only once.
    _VARIABLES |= {"CGO_ENABLED": "1", "CC": "cc", "GOFLAGS": f"{_FLAGS} -race"}


def run(*command: str, folder: Path = GO_EXAMPLE, **extra_variables: str) -> str:
    """Run a Go tool, and return its output. Fail if the tool does."""
    variables = {"GOCACHE": f"{sys.prefix}/tools/go-cache", **os.environ, **_VARIABLES, **extra_variables}
    done = processes.run(command, cwd=folder, env=variables, capture_output=True, text=True)
    output: str = done.stdout + done.stderr
    assert done.returncode == 0, output
    return output


def build(folder: Path, replacements: Mapping[str, str] | None = None, source: Path = GO_EXAMPLE) -> list[str]:
    """Build the seller in `folder`, with these changes to its source. Return the command that starts it."""
    shutil.copytree(source, folder, dirs_exist_ok=True)
    replace_once([folder / "agent.go", folder / "main.go"], replacements or {})
    run("go", "build", "-o", "seller", ".", folder=folder)
    return [str(folder / "seller")]


def run_real_agent_tests(
    folder: Path, leader_url: str, token: str, rounds: int, *options: str, replacements: Mapping[str, str] | None = None
) -> str:
    """Run `REAL_AGENT_TESTS` in `folder`, with these changes to `agent.go`. Return the output, or fail as they do."""
    shutil.copytree(GO_EXAMPLE, folder, dirs_exist_ok=True)
    shutil.copy(REAL_AGENT_TESTS, folder)
    replace_once([folder / "agent.go"], replacements or {})
    names = "|".join(re.findall(r"^func (Test\w+)", REAL_AGENT_TESTS.read_text(), re.MULTILINE))
    command = "go", "test", "-vet=off", "-count=1", "-v", "-run", names, *options
    return run(*command, folder=folder, LEADER=leader_url, TOKEN=token, ROUNDS=str(rounds))
