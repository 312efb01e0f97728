"""Entry point of `raftq`.

`raftq agent` runs in every pod for its whole life and is started without typer and rich, which would only take memory.
So is `raftq run`: most of its command line belongs to another program.
"""

import signal
import sys
from types import FrameType

_EXTRAS = {
    "typer": "cli",
    "rich": "cli",
    "cryptography": "cli",
    "yaml": "cli",
    "kubernetes": "kubectl",
    "aiohttp_socks": "kubectl",
}
"""Where optional packages belong."""
_NEEDS_POSIX = "raftq: this command needs Linux or macOS. Those that talk to a running cluster work here, too"


_NOT_ON_WINDOWS = {"fcntl", "resource", "uvloop"}
"""Modules of agents and their volumes."""


def main() -> None:
    if sys.platform != "linux" and sys.argv[1:2] == ["run"]:
        sys.exit("raftq run: needs Linux, as in a container: other systems cannot end all that a program starts")
    if sys.platform == "win32" and sys.argv[1:2] in (["agent"], ["demo"]):
        sys.exit(_NEEDS_POSIX)
    if sys.argv[1:2] == ["agent"]:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)  # does not end it, also before the agent handles it
        # The first process of a container ignores SIGTERM by default, and the agent handles it only once it runs.
        signal.signal(signal.SIGTERM, _exit)
        from raftq_k8s.agent.main import main as run_agent

        sys.exit(run_agent(sys.argv[2:]))

    if sys.argv[1:2] == ["run"]:
        ending = {signal.SIGTERM, signal.SIGINT}
        for number in ending:
            if signal.getsignal(number) != signal.SIG_IGN:  # as `&` in a script has it
                signal.signal(number, _exit)
        # The others wait for the watchdog. The launcher of `deploy/portable_folder.py` has blocked all.
        signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals() - ending)
        from raftq_k8s.run.command import main as run_program

        sys.exit(run_program(sys.argv[2:]))

    try:
        from raftq_k8s.cli.app import run

        sys.exit(run(sys.argv[1:]))
    except ModuleNotFoundError as error:
        if error.name in _NOT_ON_WINDOWS:
            sys.exit(_NEEDS_POSIX)
        extra = _EXTRAS.get(error.name or "")
        if extra is None:
            raise
        sys.exit(
            f"raftq: this command needs the package {error.name}. "
            f'To install it, run this in the root of your clone of the raftq repository: pip install ".[{extra}]"'
        )


def _exit(number: int, frame: FrameType | None) -> None:
    sys.exit(0)


if __name__ == "__main__":
    main()
