"""Tests that every benchmark command of the manual and of the list starts. No benchmark runs."""

import argparse
import re
import runpy
import shlex
import signal
import sys
from collections.abc import Callable

import pytest

from benchmarks.commands import cluster, listing, local
from tests.support.paths import REPOSITORY

# Other tests have imported the modules that these tests run again.
pytestmark = pytest.mark.filterwarnings("ignore:.*found in sys.modules:RuntimeWarning")

_WITH_ARGUMENTS = (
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
    "benchmarks.failover.comparison --contenders raftq --events crash,process --raftq-crashes 20",
    "benchmarks.failover.comparison --image registry.example.org/raftq:dev --output failover.json --rounds 6",
    "benchmarks.routing.failed_requests --events without-api slow-transfer transfer",
    "benchmarks.routing.failed_requests --events crash delete rollout lost-node slow-delete --rounds 3",
    "benchmarks.proxy.traffic --rounds 3",
)
"""Further arguments of `python -m`, which the help texts name."""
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


@pytest.mark.parametrize("command", sorted({*_WITH_ARGUMENTS, *documented_commands(), *_OWN_COMMANDS}))
def test_command_starts_and_knows_the_benchmarks_that_it_names(
    command: str, start: Callable[[str], argparse.Namespace]
) -> None:
    options = vars(start(command))
    assert set(options.get("names", ())) <= local.MEASUREMENTS.keys()
    assert set(options.get("rows", ())) <= cluster.ROWS.keys()


def test_commands_are_found_in_the_pages_and_in_the_makefile() -> None:
    assert {"benchmarks.proxy.speed", "benchmarks.failover.comparison"} <= set(documented_commands())
