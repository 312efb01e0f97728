"""Entry point of the `raftq` command.

`raftq agent` and `raftq run` are started directly, without importing typer and rich. This saves memory in these
long-running processes. It also leaves the command line of the program under `raftq run` unparsed. `raftq --version`
skips them too, because it would spend most of its time on them.
"""

import os
import signal
import sys
from types import FrameType
lazy from contextlib import nullcontext, suppress

lazy from raftq_k8s.agent import main as agent_main
lazy from raftq_k8s.cli import app
lazy from raftq_k8s.cli.early_parser import without_options
lazy from raftq_k8s.cli.sidecar.helm_plugin import run_for_helm
lazy from raftq_k8s.release import release
lazy from raftq_k8s.util.late_imports import lazy_imports, preload_standard_library
lazy from raftq_k8s.wrapper import command as wrapper_command

_OPTIONAL = {"kubernetes", "aiohttp_socks"}
"""The packages that only the pip extra `kubectl` installs."""
_NEEDS_POSIX = (
    "raftq: this command requires Linux or macOS. On Windows, you can use the commands that connect to a cluster"
)
_NOT_ON_WINDOWS = {"fcntl", "resource", "uvloop"}


def main() -> None:
    if sys.platform != "linux" and sys.argv[1:2] == ["run"]:
        sys.exit(
            "raftq run: Linux is required, because on other systems raftq cannot reliably stop all of a program's "
            "child processes; use a Linux container"
        )
    if sys.platform == "win32" and sys.argv[1:2] in (["agent"], ["demo"]):
        sys.exit(_NEEDS_POSIX)
    if sys.argv[1:2] == ["agent"]:
        # SIGHUP must not kill the agent, even before the agent has installed its own handler.
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        # PID 1 of a container ignores SIGTERM by default, and the agent installs its handler only later.
        signal.signal(signal.SIGTERM, _exit)
        preload_standard_library()
        sys.exit(agent_main.main(sys.argv[2:]))

    if sys.argv[1:2] == ["run"]:
        ending = {signal.SIGTERM, signal.SIGINT}
        for number in ending:
            if signal.getsignal(number) != signal.SIG_IGN:  # a shell script's background job ignores SIGINT
                signal.signal(number, _exit)
        # Block all other signals until the watchdog has started. This also unblocks SIGTERM and SIGINT, because the
        # launcher from `tools/image/launcher.c` blocks every signal.
        signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals() - ending)
        sys.exit(wrapper_command.main(sys.argv[2:]))

    if sys.argv[1:] == ["--version"]:
        with suppress(OSError):  # the full command line reports such an error
            os.write(1, f"{release()}\n".encode())
            sys.exit(0)
    if os.environ.get("HELM_PLUGIN_NAME") == "raftq":  # Helm 4 has started deploy/helm/raftq-plugin
        sys.exit(run_for_helm(_run_command))
    sys.exit(_run_command())


def _run_command() -> int | str:
    """Run a command of the CLI, and return its exit code, or the reason why it cannot run."""
    is_proxy = without_options(sys.argv[1:])[:1] == ["proxy"]
    try:
        with nullcontext() if is_proxy else lazy_imports():
            return app.run(sys.argv[1:])
    except ModuleNotFoundError as error:
        if error.name in _NOT_ON_WINDOWS:
            return _NEEDS_POSIX
        if error.name not in _OPTIONAL:
            raise
        return (
            f"raftq: this command needs the package {error.name}. "
            'To install it, run this in the root of your clone of the raftq repository: pip install ".[kubectl]"'
        )


def _exit(number: int, frame: FrameType | None) -> None:
    sys.exit(0)


if __name__ == "__main__":
    main()
