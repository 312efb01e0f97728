"""Writes constraints.txt, which pins the version and hashes of every dependency for Python 3.11 to 3.14.

`make lock` runs this script. The file has four sections, so that the image and `make demo` can install only the first
two:

- runtime: the dependencies of the agent and the CLI
- build: the tools that build the wheel and the directory /raftq of the image
- development: test tools and linters
- kubectl: the additional dependencies of the extra `kubectl`. The tests need them too, and the krew plugin contains
  this section and the runtime section
"""

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[1]
TARGET = ROOT / "constraints.txt"
BUILD = ["hatchling", "editables", "patchelf", "setuptools", "wheel"]
HEADER = """\
# Versions and hashes of all packages that Makefile, CI and Dockerfile install. Written by `make lock`; do not edit.
# Install it, or the sections wanted, with `pip install --no-deps --require-hashes --requirement`.
"""


def resolve(*arguments: str, requirements: list[str] | None = None) -> dict[str, list[str]]:
    """Return the pinned entries of each package by name. A package can have a different entry per Python version."""
    source = "\n".join(requirements or [])
    command = [Path(sys.prefix) / "bin" / "uv", "pip", "compile", "--quiet", "--universal", "--python-version", "3.11"]
    options = ["--generate-hashes", "--no-header", "--no-annotate", "--upgrade", *arguments]
    done = subprocess.run([*command, *options], cwd=ROOT, input=source, stdout=subprocess.PIPE, text=True, check=True)
    packages: dict[str, list[str]] = {}
    for entry in re.findall(r"^\S.*(?:\n[ ].*)*", done.stdout, re.MULTILINE):
        packages.setdefault(re.split(r"[=\s\[]", entry, maxsplit=1)[0], []).append(entry)
    return packages


def main() -> None:
    everything = resolve("pyproject.toml", "-", "--extra", "dev", requirements=BUILD)
    runtime = resolve("pyproject.toml", "--extra", "cli").keys()
    build = resolve("-", requirements=BUILD).keys() - runtime
    kubectl = resolve("pyproject.toml", "--extra", "kubectl").keys() - runtime - build
    development = everything.keys() - runtime - build - kubectl
    sections = {"runtime": runtime, "build": build, "development": development, "kubectl": kubectl}
    text = HEADER
    for title, names in sections.items():
        text += f"\n# {title}\n" + "".join(f"{entry}\n" for name in sorted(names) for entry in everything[name])
    TARGET.write_text(text)


if __name__ == "__main__":
    main()
