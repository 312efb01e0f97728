"""Compiles `launcher.c` to `FOLDER/raftq`, with the C compiler that `requirements.txt` pins.

    python tools/image/build_launcher.py FOLDER

The compiler is a Python package, because a base image need not have a compiler or a known package manager. On an
architecture that the launcher does not support, the folder stays empty.
"""

import platform
import subprocess
import sys
from pathlib import Path

MACHINES = ("x86_64", "aarch64")
_OPTIONS = ("-Os", "-Wall", "-ffreestanding", "-fno-stack-protector", "-nostdlib", "-static", "-s")


def compile_launcher(target: Path, *compiler: str) -> None:
    subprocess.run([*compiler, *_OPTIONS, "-o", target, Path(__file__).with_name("launcher.c")], check=True)
    target.chmod(0o755)


def main(folder: Path) -> None:
    folder.mkdir(exist_ok=True)
    if (machine := platform.machine()) in MACHINES:
        # Without a target, Zig may use instructions that only this machine's processor has.
        target = f"--target={machine}-linux-none"
        compile_launcher(folder / "raftq", sys.executable, "-m", "ziglang", "cc", "-std=c23", target)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
