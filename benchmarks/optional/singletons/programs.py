"""Compares the failover of a singleton under `raftq run --election` and under `etcdctl lock`.

The benchmark measures the time until the next instance runs, and checks whether the previous instance is still running.
"""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

import msgspec

from benchmarks.shared.agents import running_agents
from benchmarks.shared.peers import three_etcds
from raftq_k8s.cli.demo.local_cluster import HOST, ClusterFailed
from raftq_k8s.util.processes import die_with_parent, parent_of

_PROGRAM = "import os, sys, time; print(os.getpid(), time.monotonic(), file=open(sys.argv[1], 'a')); time.sleep(3600)"
_JOINED_S = 1.0
"""Time that a new wrapper needs to join the election."""
_LONGEST_S = 60.0


class Restarts(msgspec.Struct):
    server: str
    killed: str
    rounds: int
    median_s: float
    slowest_s: float
    twice: int
    """Rounds in which the earlier program still ran when the next one began."""
    seconds: list[float]


class _Run(NamedTuple):
    process: int
    started: float


class _Wrappers:
    """Two competing wrappers, and the file in which their programs record each start."""

    def __init__(self, command: Sequence[str], journal: Path) -> None:
        self._command = [*command, sys.executable, "-c", _PROGRAM, str(journal)]
        self._journal = journal
        self._journal.touch()
        self._processes: list[subprocess.Popen[bytes]] = []

    async def start(self) -> _Run:
        """Replace the wrappers that have exited, wait for the standby to join, and return the running program."""
        self._processes = [each for each in self._processes if each.poll() is None]
        self._processes += [self._started() for _ in range(2 - len(self._processes))]
        run = await self.next_run(0.0)
        await asyncio.sleep(_JOINED_S)
        return run

    def _started(self) -> subprocess.Popen[bytes]:
        quiet = subprocess.DEVNULL
        return subprocess.Popen(self._command, stdout=quiet, stderr=quiet, preexec_fn=die_with_parent(os.getpid()))

    async def next_run(self, after: float) -> _Run:
        """The latest program, once one has started after this time."""
        deadline = time.monotonic() + _LONGEST_S
        while (run := self._latest()) is None or run.started <= after:
            if time.monotonic() > deadline:
                raise ClusterFailed(f"the singleton did not start within {_LONGEST_S:g} s")
            await asyncio.sleep(0.002)
        return run

    def _latest(self) -> _Run | None:
        lines = self._journal.read_text().splitlines()
        if not lines:
            return None
        process, started = lines[-1].split()
        return _Run(int(process), float(started))

    def wrapper_of(self, run: _Run) -> subprocess.Popen[bytes]:
        process, ours = run.process, {each.pid: each for each in self._processes}
        while process not in ours:  # a watchdog may be between them
            if (parent := parent_of(process)) is None:
                raise ClusterFailed("the singleton runs without a wrapper")
            process = parent
        return ours[process]

    def close(self) -> None:
        for each in self._processes:
            each.kill()
            each.wait()
        if (run := self._latest()) is not None:
            _kill(run.process)


async def measure_programs(rounds: int, peers: Sequence[str]) -> list[Restarts]:
    """Kill the program `rounds` times. Kill its wrapper 10% as often, because each such round waits for a lease."""
    found = []
    for name in ("raftq", *(["etcd"] if "etcd" in peers and shutil.which("etcdctl") else [])):
        async with _wrappers(name) as wrappers:
            found.append(await _measure_kills(wrappers, name, "program", rounds))
            found.append(await _measure_kills(wrappers, name, "its wrapper", max(1, rounds // 10)))
    return found


@asynccontextmanager
async def _wrappers(name: str) -> AsyncIterator[_Wrappers]:
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder:
        journal = Path(folder) / "journal"
        if name == "etcd":
            async with three_etcds() as port:
                command = ["etcdctl", "--endpoints", f"http://{HOST}:{port}", "lock", "jobs", "--"]
                with closing(_Wrappers(command, journal)) as wrappers:
                    yield wrappers
        else:
            async with running_agents() as cluster:
                server = f"http://{HOST}:{cluster.agents[0].http_port}"
                command = [sys.executable, "-m", "raftq_k8s.cli.main", "run", "--election", "jobs", "--server", server]
                with closing(_Wrappers([*command, "--"], journal)) as wrappers:
                    yield wrappers


async def _measure_kills(wrappers: _Wrappers, server: str, killed: str, rounds: int) -> Restarts:
    seconds, twice = [], 0
    for _ in range(rounds):
        run = await wrappers.start()
        wrapper = wrappers.wrapper_of(run)
        start = time.monotonic()
        os.kill(run.process if killed == "program" else wrapper.pid, signal.SIGKILL)
        after = await wrappers.next_run(start)
        seconds.append(round(after.started - start, 3))
        twice += _kill(run.process)
        await asyncio.to_thread(wrapper.wait)
        line = f"programs, {server}, {killed} killed: {len(seconds)}/{rounds}: {seconds[-1]:.3f} s "
        print(f"\r{line}", end="", file=sys.stderr, flush=True)
    print(file=sys.stderr)
    return Restarts(server, killed, rounds, round(median(seconds), 3), max(seconds), twice, seconds)


def _kill(process: int) -> bool:
    """End a program that may have outlived its wrapper. Returns whether it still ran."""
    with suppress(ProcessLookupError):
        os.kill(process, signal.SIGKILL)
        return True
    return False
