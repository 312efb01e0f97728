"""Writes constraints.txt, which pins the version and hashes of every dependency for the Python in .python-version.

`make lock` runs this script. The file has four sections, so that the image and `make demo` can install only the first
two:

- runtime: the dependencies of the agent and the CLI
- build: the tools that build the wheel and the directory /raftq of the image
- development: test tools and linters
- kubectl: the additional dependencies of the extra `kubectl`. The tests need them too, and the krew plugin contains
  this section and the runtime section

The script also pins the compiler of the image's launcher, in tools/image/requirements.txt. That package is large, and
only the Dockerfile installs it.

The files are written only if the packages have wheels for every supported platform, because users need not have a
compiler. With `--check`, the script checks constraints.txt for wheels and changes nothing.

Afterwards, raise the lower bounds in pyproject.toml to the new pins. A test compares them.
"""

import argparse
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[1]
TARGET = ROOT / "constraints.txt"
BUILD = ["hatchling", "editables", "patchelf", "setuptools", "wheel"]
COMPILER = ["ziglang; platform_machine == 'x86_64' or platform_machine == 'aarch64'"]
PYTHON = (ROOT / ".python-version").read_text().strip()
COMPILE = [str(Path(sys.prefix, "bin", "uv")), "pip", "compile", "--quiet", "--python-version", PYTHON]
ALL_SECTIONS = ("runtime", "build", "development", "kubectl")
PLATFORMS = {
    "x86_64-manylinux_2_28": ALL_SECTIONS,
    "aarch64-manylinux_2_28": ALL_SECTIONS,
    "x86_64-apple-darwin": ALL_SECTIONS,
    "aarch64-apple-darwin": ALL_SECTIONS,
    "x86_64-pc-windows-msvc": ("runtime", "kubectl"),  # only the CLI runs on Windows
}
"""The sections that are installed on each supported platform."""
PURE_PYTHON_SOURCES = ["pysyncobj"]
"""Packages that have no wheel, but need no compiler."""
HEADER = """\
# Versions and hashes of all packages that Makefile, CI and Dockerfile install. Written by `make lock`; do not edit.
# Install it, or the sections wanted, with `pip install --no-deps --require-hashes --requirement`.
"""


def resolve(*arguments: str, requirements: list[str] | None = None) -> dict[str, list[str]]:
    """Return the pinned entries of each package by name. A package can have a different entry per platform."""
    source = "\n".join(requirements or [])
    command = [*COMPILE, "--universal"]
    options = ["--generate-hashes", "--no-header", "--no-annotate", "--upgrade", *arguments]
    done = subprocess.run([*command, *options], cwd=ROOT, input=source, stdout=subprocess.PIPE, text=True, check=True)
    packages: dict[str, list[str]] = {}
    for entry in re.findall(r"^\S.*(?:\n[ ].*)*", done.stdout, re.MULTILINE):
        packages.setdefault(re.split(r"[=\s\[]", entry, maxsplit=1)[0], []).append(entry)
    return packages


def missing_wheels(constraints: str) -> Iterator[str]:
    """Yield uv's error for each platform on which the pins cannot be installed from wheels."""
    sections = dict(re.findall(r"^# (\w+)\n((?:[^#\n].*\n)+)", constraints, re.MULTILINE))
    wheels_only = ["--only-binary=:all:", *(f"--no-binary={name}" for name in PURE_PYTHON_SOURCES)]
    for platform, titles in PLATFORMS.items():
        pins = "".join(sections[title] for title in titles)
        options = ["--no-deps", *wheels_only, "--python-platform", platform]
        done = subprocess.run([*COMPILE, "-", *options], input=pins, capture_output=True, text=True, check=False)
        if done.returncode:
            yield f"{platform}: {done.stderr.strip()}"


def newest_constraints() -> str:
    everything = resolve("pyproject.toml", "-", "--extra", "dev", requirements=BUILD)
    runtime = resolve("pyproject.toml").keys()
    build = resolve("-", requirements=BUILD).keys() - runtime
    kubectl = resolve("pyproject.toml", "--extra", "kubectl").keys() - runtime - build
    development = everything.keys() - runtime - build - kubectl
    sections = {"runtime": runtime, "build": build, "development": development, "kubectl": kubectl}
    text = HEADER
    for title, names in sections.items():
        text += f"\n# {title}\n" + "".join(f"{entry}\n" for name in sorted(names) for entry in everything[name])
    return text


def lock_compiler() -> None:
    entries = resolve("-", "--only-binary=:all:", requirements=COMPILER)["ziglang"]
    header = "# The C compiler for launcher.c. Written by `make lock`; do not edit."
    (ROOT / "tools/image/requirements.txt").write_text("\n".join([header, *entries, ""]))


def main() -> None:
    parser = argparse.ArgumentParser(description="Write constraints.txt.")
    parser.add_argument("--check", action="store_true", help="only check that the existing pins have wheels")
    only_check = parser.parse_args().check
    text = TARGET.read_text() if only_check else newest_constraints()
    if problems := list(missing_wheels(text)):
        remedy = "If a wheel is missing, limit the package's version for that platform in pyproject.toml."
        sys.exit("\n\n".join([*problems, f"{TARGET.name} was not changed. {remedy}"]))
    if not only_check:
        lock_compiler()
        TARGET.write_text(text)


if __name__ == "__main__":
    main()
