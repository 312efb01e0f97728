"""Tests that every benchmark command of a release, of the manual and of the list starts. No benchmark runs."""

import argparse
import re
import runpy
import shlex
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from benchmarks.commands import cluster, listing, local
from tests.support import processes
from tests.support.paths import REPOSITORY

# Other tests have imported the modules that these tests run again.
pytestmark = pytest.mark.filterwarnings("ignore:.*found in sys.modules:RuntimeWarning")

RELEASED_COMMANDS = (
    "benchmarks",
    "benchmarks --against ../other-checkout",
    "benchmarks puts failover --json",
    "benchmarks transactions --clients 1,16 --seconds 18 --peers none",  # the manual names etcd, which may be missing
    "benchmarks core log simulator puts gets failover false-evidence transfer programs",
    "benchmarks idle scrape memory restart streams",
    "benchmarks cluster",
    "benchmarks cluster --rounds 10 lead kopf",
    "benchmarks cluster routes --rounds 40 --output routes.json",
    "benchmarks cluster install kill rollout node api idle throttled",
    "benchmarks cluster web-unready web-frozen web-crash web-delete web-rollout web-slow-proxy web-broken",
    "benchmarks cluster proxy-transfer proxy-delete proxy-rollout proxy-kill proxy-crash",
    "benchmarks cluster lease lease-node lease-release lease-clients lease-many",
    "benchmarks cluster application-program application-container application-agent application-pod",
    "benchmarks cluster service-kill service-node service-rollout service-many service-namespaces",
    "benchmarks cluster program-kill program-kill-tls program-kill-again program-node program-node-short",
    "benchmarks cluster program-outage program-many program-flood",
    "benchmarks.cluster_failover --contenders raftq --events crash,process --raftq-crashes 20",
    "benchmarks.cluster_failover --image registry.example.org/raftq:0.8.0 --output failover.json --rounds 6",
    "benchmarks.leader_service --events without-api slow-transfer transfer",
    "benchmarks.leader_service --events crash delete rollout lost-node slow-delete --rounds 3",
    "benchmarks.proxy_fleet",
    "benchmarks.proxy_speed",
    "benchmarks.proxy_traffic --rounds 3",
    "benchmarks.redis_failover",
)
"""The arguments of `python -m` that the pages, the Makefile or a help text of a release named. Never remove one."""
_OWN_COMMANDS = [
    command for each in listing.BENCHMARKS.values() for command in each if command.startswith("benchmarks.")
]


def documented_commands() -> list[str]:
    """Return the arguments of `python -m` for the benchmarks that today's pages and Makefile name."""
    files = [REPOSITORY / "Makefile", REPOSITORY / "tests/README.md", *REPOSITORY.glob("*.md")]
    files += [page for folder in ("benchmarks", "docs", "examples") for page in (REPOSITORY / folder).rglob("*.md")]
    found = {each for file in files for each in re.findall(r"python3? -m (benchmarks[^`#\n]*)", file.read_text())}
    without_placeholders = {re.sub(r"BENCHMARK|\$\(ARGS\)", "", command).strip() for command in found}
    return sorted(command.replace("--peers etcd", "--peers none") for command in without_placeholders)


class ArgumentsAccepted(Exception):
    """Stops a command as soon as it has parsed its arguments, which are this exception's argument."""


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Callable[[str], argparse.Namespace]:
    """Return a function that runs `python -m COMMAND` in this process, until the command has parsed its arguments."""
    parse_args = argparse.ArgumentParser.parse_args

    def parse_and_stop(parser: argparse.ArgumentParser, arguments: list[str] | None = None) -> None:
        raise ArgumentsAccepted(parse_args(parser, arguments))

    def run(command: str) -> argparse.Namespace:
        words = shlex.split(command)
        with monkeypatch.context() as patch:
            patch.setattr(argparse.ArgumentParser, "parse_args", parse_and_stop)
            patch.setattr(signal, "signal", lambda number, handler: None)
            patch.setattr(sys, "argv", words)
            with pytest.raises(ArgumentsAccepted) as accepted:
                runpy.run_module(words[0], run_name="__main__", alter_sys=True)
        return accepted.value.args[0]

    return run


@pytest.mark.parametrize("command", sorted({*RELEASED_COMMANDS, *documented_commands(), *_OWN_COMMANDS}))
def test_command_starts_and_knows_the_benchmarks_that_it_names(
    command: str, start: Callable[[str], argparse.Namespace]
) -> None:
    options = vars(start(command))
    assert set(options.get("names", ())) <= local.MEASUREMENTS.keys()
    assert set(options.get("rows", ())) <= cluster.ROWS.keys()


def test_commands_are_found_in_the_pages_and_in_the_makefile() -> None:
    assert {"benchmarks.proxy.speed", "benchmarks.failover.comparison"} <= set(documented_commands())


def test_python_runs_a_moved_command_whose_former_folder_remains(tmp_path: Path) -> None:
    """After a `git pull`, the folder remains because of its `__pycache__`. The help text has the current name."""
    package = tmp_path / "benchmarks"
    (package / "proxy_traffic" / "__pycache__").mkdir(parents=True)
    for name in ("__init__.py", "proxy", "shared"):
        (package / name).symlink_to(REPOSITORY / "benchmarks" / name)
    command = [sys.executable, "-m", "benchmarks.proxy_traffic", "--help"]
    done = processes.run(command, cwd=tmp_path, env={"NO_COLOR": "1"}, capture_output=True, text=True, check=True)
    assert done.stdout.startswith("usage: python -m benchmarks.proxy.traffic")
