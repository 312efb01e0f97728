"""Checks the Go on the PATH. This module needs only the standard library, because `tests.cluster` imports it."""

import os
import shutil

from tests.support import processes

GO_VERSION = "1.27"
"""The version that our go.mod files require."""


def has_go() -> bool:
    """Return whether the PATH has `GO_VERSION` or later. Go does not download another toolchain for this check."""
    if shutil.which("go") is None:
        return False
    command = "go", "list", "-f", "{{context.ReleaseTags}}", "runtime"
    done = processes.run(command, env=os.environ | {"GOTOOLCHAIN": "local"}, cwd="/", capture_output=True, text=True)
    return f"go{GO_VERSION}" in done.stdout.strip("[]\n").split()
