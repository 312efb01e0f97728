"""Programs that say a hundred times a second that they run, and whether two of them ever did at once.

Each process sends its own times to this one, so nothing here relies on what Raftq says about it. All nodes must be on
this machine, because their monotonic clock is compared with the one here.
"""

import select
import socket
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self

PROGRAM = Path(__file__).parent / "reporting_worker" / "worker.py"
_SILENT_S = 0.05
"""A program that has reported nothing for so long has probably ended."""


class Run(NamedTuple):
    """One process of the program."""

    pod: str
    process: int
    """Its id inside of the container."""
    term: int
    started: float
    """Its first moment, on the monotonic clock."""

    def belongs_to(self, workload: str) -> bool:
        """Whether its pod is one of this StatefulSet or Deployment."""
        return self.pod.startswith(f"{workload}-")


def overlaps(runs: Mapping[Run, float]) -> list[str]:
    """What ran while an earlier one still did. `runs`: the last moment of each."""
    found = []
    latest: Run | None = None
    for run in sorted(runs, key=lambda run: run.started):
        if latest and run.started <= runs[latest]:
            seconds = min(runs[run], runs[latest]) - run.started
            found.append(f"{run} began before the end of {latest}: two programs for at least {seconds:.3f} s")
        if latest is None or runs[run] > runs[latest]:
            latest = run
    return found


class Reports:
    """What the programs say about themselves. Received until the end of the context."""

    def __init__(
        self,
        pod_address: str,
        on_nodes: Callable[[int], Iterable[socket.socket]] | None = None,
        observe: Callable[[Run, float], object] = lambda run, moment: None,
    ) -> None:
        """`pod_address`: of any pod; all pods reach this machine at the address from which it would reach that one.

        `on_nodes`: opens sockets at one port of all nodes. With it each program reports to its own node, which it
        reaches also while that node is cut off. `observe` gets each report, in the order of their times.
        """
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as route:
            route.connect((pod_address, 9))  # sends nothing
            own_address = route.getsockname()[0]
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        self._socket.bind((own_address, 0))
        self._on_nodes = [] if on_nodes is None else [*on_nodes(self._socket.getsockname()[1])]
        self._observe = observe
        self._runs: dict[Run, float] = {}
        self._thread = threading.Thread(target=self._receive, daemon=True, name="reports of the programs")

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.sendto(b"", self._socket.getsockname())
        self._thread.join()
        for each in (self._socket, *self._on_nodes):
            each.close()

    @property
    def listener(self) -> str:
        """HOST:PORT, in which Kubernetes replaces the variable NODE of the container."""
        host, port = self._socket.getsockname()
        return f"{'$(NODE)' if self._on_nodes else host}:{port}"

    @property
    def runs(self) -> dict[Run, float]:
        """The last moment of each process so far. Raises `AssertionError` if nothing is received any more, because then
        nothing is proved."""
        assert self._thread.is_alive(), "the thread that receives the reports has ended"
        return self._runs.copy()

    def of(self, workload: str) -> dict[Run, float]:
        """`runs` in the pods of a StatefulSet or Deployment."""
        return {run: last for run, last in self.runs.items() if run.belongs_to(workload)}

    def current(self, workload: str) -> Run | None:
        """The program that runs now."""
        since = time.monotonic() - _SILENT_S
        return next((run for run, last in self.of(workload).items() if last > since), None)

    def next_after(self, moment: float, workload: str) -> Run | None:
        """The first program that began later."""
        later = (run for run in self.of(workload) if run.started > moment)
        return min(later, key=lambda run: run.started, default=None)

    def _receive(self) -> None:
        sockets = [self._socket, *self._on_nodes]
        while True:
            reports = [report for each in select.select(sockets, [], [])[0] for report in _received(each)]
            if b"" in reports:
                return
            for run, moment in sorted(map(_parsed, reports), key=lambda report: report[1]):
                self._runs[run] = moment
                self._observe(run, moment)
            time.sleep(0.002)  # several at once cost less


def _received(source: socket.socket) -> Iterable[bytes]:
    with suppress(BlockingIOError):
        while True:
            yield source.recv(1024, socket.MSG_DONTWAIT)


def _parsed(report: bytes) -> tuple[Run, float]:
    pod, process, term, started, now = report.decode().split()
    return Run(pod, int(process), int(term), float(started)), float(now)
