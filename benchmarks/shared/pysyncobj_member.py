"""Runs one PySyncObj member: `python -m benchmarks.shared.pysyncobj_member JOURNAL ADDRESS OTHER…`.

The process reads commands from its standard input. `is-leader` prints `yes` or `no`. `puts CLIENTS SECONDS` runs a load
test with clients inside this process, and prints the result as JSON.
"""

import sys
import threading
import time
from functools import partial

import msgspec
from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated  # type: ignore[import-untyped]

from benchmarks.shared.load import MeasuredLoad
from raftq_k8s.cli.bench import KEYS

_VALUE = "v" * 256


class _Table(SyncObj):  # type: ignore[misc]
    def __init__(self, journal: str, address: str, others: list[str]) -> None:
        self._values: dict[str, str] = {}
        super().__init__(address, others, SyncObjConf(journalFile=journal, dynamicMembershipChange=False))

    @replicated  # type: ignore[untyped-decorator]
    def put(self, key: str, value: str) -> None:
        self._values[key] = value


class _Clients:
    """Clients that each send a put as soon as their previous put completes. PySyncObj's thread runs the callbacks."""

    def __init__(self, table: _Table, clients: int, seconds: float) -> None:
        self._table = table
        self._until = time.perf_counter() + seconds
        self._sent = 0
        self._clients = clients
        self._ended = threading.Semaphore(0)
        self.took_s: list[float] = []
        self.failed = 0

    def run(self) -> None:
        for _ in range(self._clients):
            self._send_next()
        for _ in range(self._clients):
            self._ended.acquire(timeout=20.0)

    def _send_next(self) -> None:
        now = time.perf_counter()
        if now >= self._until:
            self._ended.release()
            return
        self._sent += 1
        self._table.put(f"raftq-bench-{self._sent % KEYS:04d}", _VALUE, callback=partial(self._answered, now))

    def _answered(self, sent_at: float, result: object, error: int) -> None:
        del result
        self.took_s.append(time.perf_counter() - sent_at)
        self.failed += error != FAIL_REASON.SUCCESS
        self._send_next()


def _load(table: _Table, count: int, seconds: float) -> MeasuredLoad:
    clients = _Clients(table, count, seconds)
    clients.run()
    took = sorted(clients.took_s)
    p50, p99 = (round(took[int(share * (len(took) - 1))] * 1000, 2) for share in (0.5, 0.99))
    return MeasuredLoad("in its process", round(len(took) / seconds), p50, p99, clients.failed)


def main(journal: str, address: str, others: list[str]) -> None:
    table = _Table(journal, address, others)
    for line in sys.stdin:
        match line.split():
            case ["is-leader"]:
                print("yes" if table.isReady() and table._isLeader() else "no", flush=True)
            case ["puts", clients, seconds]:
                print(msgspec.json.encode(_load(table, int(clients), float(seconds))).decode(), flush=True)
            case _:
                raise ValueError(f"unknown request: {line}")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], sys.argv[3:])
