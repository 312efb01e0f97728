"""Packages the krew plugin `kubectl raftq`: an archive for Linux and macOS, and the manifest that refers to it.

The plugin is written in Python, and its dependencies differ by operating system and Python version. The archive
therefore contains the wheel, a list of the dependencies with their hashes, and a launcher that installs both on first
use. Windows is not supported, because krew starts only `.exe` files there.
"""

import hashlib
import re
from pathlib import Path

from tools.release.archive import packed
from tools.release.chart import as_yaml, files_address
from tools.release.source import Source

ARCHIVE = "kubectl-raftq.tar.gz"
_LAUNCHER = "kubectl-raftq"
_REQUIRED = ("runtime", "kubectl")
"""The sections of constraints.txt that list the plugin's dependencies."""


def plugin_archive(source: Source, wheel: Path) -> bytes:
    content = wheel.read_bytes()
    own = f"./{wheel.name} --hash=sha256:{hashlib.sha256(content).hexdigest()}\n"
    files = {
        _LAUNCHER: source.read("tools", "release", _LAUNCHER).encode(),
        "LICENSE": source.read("LICENSE").encode(),
        "requirements.txt": (own + requirements(source.read("constraints.txt"))).encode(),
        wheel.name: content,
    }
    return packed(files, source.time, programs=frozenset({_LAUNCHER}))


def requirements(constraints: str) -> str:
    """Return the pinned versions and hashes of the packages that `raftq_k8s[kubectl]` needs."""
    titled = re.findall(r"^# (\w+)\n((?:[^#\n].*\n)+)", constraints, re.MULTILINE)
    return "".join(text for title, text in titled if title in _REQUIRED)


def plugin_manifest(source: Source, archive: bytes) -> str:
    """Return the plugin's manifest, for `kubectl krew install --manifest-url` or for a krew index."""
    platform = {
        "selector": {"matchExpressions": [{"key": "os", "operator": "In", "values": ["darwin", "linux"]}]},
        "uri": f"{source.address}/releases/download/v{source.version}/{ARCHIVE}",
        "sha256": hashlib.sha256(archive).hexdigest(),
        "bin": _LAUNCHER,
    }
    return as_yaml(
        {
            "apiVersion": "krew.googlecontainertools.github.com/v1alpha2",
            "kind": "Plugin",
            "metadata": {"name": "raftq"},
            "spec": {
                "version": f"v{source.version}",
                "homepage": f"{files_address(source)}/docs/cli.md",
                "shortDescription": "Show and move leaders that raftq elects",
                "description": (
                    "Shows the leader of a raftq cluster and the active pods of its leader Services and singletons,\n"
                    "moves them to other pods, and diagnoses problems.\n"
                ),
                "caveats": (
                    "This plugin needs Python 3.15 or later with the venv module. On first use, it installs its\n"
                    "dependencies into the plugin's folder, from the package index that pip is configured to use.\n"
                ),
                "platforms": [platform],
            },
        }
    )
