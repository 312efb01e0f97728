"""`python -m tests.soak.torture [--minutes M] [--agents N] [--seed S] [--history FILE] [--json]`: fault
injection into a cluster of real agents on loopback, while clients read and write.

The exit code is 1 if an acknowledged write was lost or applied twice, the operations on a key are not linearizable, or
the states of the members are not equal byte for byte. The seed determines the faults and the requests, but not the
timing of the processes, so a run cannot be repeated exactly.
"""

import argparse
import asyncio
import json
import math
import random
import secrets
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.request import urlopen

import msgspec

from raftq_k8s.cli.demo.local_cluster import HOST, ClusterFailed, LocalAgent, LocalCluster
from raftq_k8s.cli.demo.workload import revision_of
from raftq_k8s.client.http import NoResponse, RequestNotSent
from tests.soak.torture_clients import (
    Client,
    read_final_values,
    use_shared_keys,
    write_own_keys,
    write_own_keys_in_sessions,
)
from tests.soak.torture_faults import Disks, Fault, FaultInjector, fault_weights
from tests.soak.torture_history import History, Operation
from tests.support.agents.one_way_network import OneWayNetwork

_SHARED_KEY_CLIENTS = 6
_OWN_KEY_CLIENTS = 2
_SESSION_CLIENTS = 2
_TWO_FAULTS_PROBABILITY = 0.3
_CONCURRENT_READS = 16
_READ_TIMEOUT_S = 30.0
_CONVERGENCE_TIMEOUT_S = 60.0


class Report(msgspec.Struct):
    seed: int
    agents: int
    faults: dict[str, int]
    operations: dict[str, int]
    """Count of each kind and result."""
    acknowledged: int
    """Acknowledged puts on keys with a single writer."""
    lost: list[str]
    """Keys of acknowledged puts that are not in the final state."""
    applied_twice: list[str]
    keys: int
    not_linearizable: list[str]
    undecided: list[str]
    """Keys with too many concurrent operations for the checker."""
    diverged: list[str]
    """Members whose state differs from that of the first one."""

    @property
    def passed(self) -> bool:
        return not (self.lost or self.applied_twice or self.not_linearizable or self.undecided or self.diverged)


class Torture:
    def __init__(self, injector: FaultInjector, history: History, rng: random.Random) -> None:
        self._injector = injector
        self._history = history
        self._rng = rng
        self._injected: Counter[str] = Counter()

    async def run(self, rounds: float, seconds: float) -> None:
        """Cause random faults until one of the two limits is reached.

        Raises `ClusterFailed` if a member exits without a fault, or does not recover after one.
        """
        await self.run_during(self._inject_faults(rounds, seconds))

    async def run_during(self, faults: Coroutine[Any, Any, None]) -> None:
        """Read and write until `faults` has ended and the cluster has recovered. Raises `ClusterFailed`."""
        await self._injector.wait_for_recovery()
        sharing = [self._client(f"sharing-{number}") for number in range(_SHARED_KEY_CLIENTS)]
        writers = [self._client(f"own-{number}") for number in range(_OWN_KEY_CLIENTS)]
        in_sessions = [self._client(f"own-session-{number}") for number in range(_SESSION_CLIENTS)]
        work = [use_shared_keys(client, name, random.Random(self._rng.random())) for name, client in sharing]
        work += [write_own_keys(client, name) for name, client in writers]
        work += [write_own_keys_in_sessions(client, name) for name, client in in_sessions]
        background = [asyncio.create_task(each) for each in (*work, self._check_processes())]
        try:
            injecting = asyncio.create_task(faults)
            done, _ = await asyncio.wait([injecting, *background], return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        finally:
            for task in (injecting, *background):
                task.cancel()
            await asyncio.gather(injecting, *background, return_exceptions=True)
        await self._injector.wait_for_recovery()

    def _client(self, name: str) -> tuple[str, Client]:
        return name, Client(name, self._injector.cluster.agents, self._history, random.Random(self._rng.random()))

    async def _check_processes(self) -> None:
        while True:
            self._injector.cluster.check()
            await asyncio.sleep(0.2)

    async def _inject_faults(self, rounds: float, seconds: float) -> None:
        weights = fault_weights(self._injector.disks)
        deadline = time.monotonic() + seconds
        while rounds > 0 and time.monotonic() < deadline:
            rounds -= 1
            faults = 2 if self._rng.random() < _TWO_FAULTS_PROBABILITY else 1
            chosen: list[Fault] = self._rng.choices([*weights], [*weights.values()], k=faults)
            self._injected.update(fault.__name__ for fault in chosen)
            await asyncio.gather(*map(self._injector.inject, chosen))
            await self._injector.wait_for_recovery()
            await self._injector.sleep(0.2, 1.0)

    async def check(self, seed: int) -> Report:
        """Read the final state of the cluster, and compare it with the history and between the members."""
        agents = self._injector.cluster.agents
        await self._read_shared_keys()
        await self._injector.cluster.until(
            self._converged, "all members to apply the same index", _CONVERGENCE_TIMEOUT_S
        )
        document = json.loads((await agents[0].get("/v1/data?consistency=local")).body)
        states = await self._states()
        acknowledged = [
            operation
            for operation in self._history.operations
            if operation.event.key.startswith("own-") and operation.event.result == "ok"
        ]
        lost = [
            operation.event.key
            for operation in acknowledged
            if document.get(operation.event.key) != operation.event.value
        ]
        present = [operation for operation in acknowledged if operation.event.key not in set(lost)]
        result = self._history.check()
        return Report(
            seed=seed,
            agents=len(agents),
            faults=dict(self._injected),
            operations=dict(self._history.counts()),
            acknowledged=len(acknowledged),
            lost=lost,
            applied_twice=await _applied_twice(agents[0], present),
            keys=result.keys,
            not_linearizable=result.not_linearizable,
            undecided=result.undecided,
            diverged=[agent.name for agent, state in zip(agents, states, strict=True) if state != states[0]],
        )

    async def _read_shared_keys(self) -> None:
        keys = sorted(
            {operation.event.key for operation in self._history.operations if operation.event.key.startswith("shared-")}
        )
        _, client = self._client("final-reads")
        await read_final_values(client, keys, _READ_TIMEOUT_S)

    async def _states(self) -> list[bytes]:
        """Snapshot of each member, all at the same index."""
        states: list[_State] = []

        async def at_one_index() -> bool:
            requests = [asyncio.to_thread(_state, agent.http_port) for agent in self._injector.cluster.agents]
            states[:] = await asyncio.gather(*requests)
            return len({state.index for state in states}) == 1

        await self._injector.cluster.until(
            at_one_index, "snapshots of all members at the same index", _CONVERGENCE_TIMEOUT_S
        )
        return [state.content for state in states]

    async def _converged(self) -> bool:
        statuses = await asyncio.gather(*(agent.status() for agent in self._injector.cluster.agents))
        indices = {index for status in statuses if status for index in (status.commit_index, status.applied_index)}
        return None not in statuses and len(indices) == 1


class _State(NamedTuple):
    index: str
    content: bytes


def _state(http_port: int) -> _State:
    url = f"http://{HOST}:{http_port}/v1/snapshot?consistency=local"
    with urlopen(url, timeout=_CONVERGENCE_TIMEOUT_S) as snapshot:
        return _State(snapshot.headers["X-Raftq-Applied-Index"], snapshot.read())


async def _applied_twice(agent: LocalAgent, acknowledged: list[Operation]) -> list[str]:
    """Keys of puts that were applied twice: the put found its key, or the key has a later revision."""
    twice = [operation.event.key for operation in acknowledged if operation.existed]

    async def compare(operations: list[Operation]) -> None:
        for operation in operations:
            answer = await agent.request("GET", f"/v1/data/{operation.event.key}?consistency=local")
            if revision_of(answer) != operation.revision:
                twice.append(operation.event.key)

    await asyncio.gather(*(compare(acknowledged[start::_CONCURRENT_READS]) for start in range(_CONCURRENT_READS)))
    return twice


async def torture(
    folder: Path,
    *,
    agents: int,
    seed: int,
    history_file: Path | None,
    rounds: float = math.inf,
    minutes: float = math.inf,
    quiet: bool = False,
) -> tuple[Report, History]:
    """Run one cluster with one or two faults in each round.

    Raises `ClusterFailed` if a member does not recover. The history is written in any case.
    """
    rng = random.Random(seed)
    history = History()
    network = OneWayNetwork()
    began = time.monotonic()

    def log(line: str) -> None:
        if not quiet:
            print(f"{time.monotonic() - began:6.1f} s  {line}", file=sys.stderr, flush=True)

    arguments = ("--profile", "fast", "--log-level", "info")
    cluster = LocalCluster(folder, agents, arguments)
    network.connect(cluster.agents)
    try:
        with Disks(cluster.agents) as disks:
            async with network, cluster:
                injector = FaultInjector(cluster, network, disks, rng, log)
                if not disks.can_fill:
                    log("no disk-full faults: mounting small file systems needs root")
                run = Torture(injector, history, rng)
                await run.run(rounds, minutes * 60.0)
                log("no more faults: checking the history and the final states")
                return await run.check(seed), history
    finally:
        if history_file is not None:
            history.write(history_file)


def main() -> int:
    parser = argparse.ArgumentParser(prog="torture.py", description=(__doc__ or "").partition(":")[2].strip())
    parser.add_argument("--minutes", type=float, default=1.0, help="duration of fault injection [1]")
    parser.add_argument("--agents", type=int, default=3, choices=range(3, 10), metavar="3-9", help="[3]")
    parser.add_argument("--seed", type=int, default=None, help="seed of faults and requests [random]")
    parser.add_argument("--history", type=Path, default=None, metavar="FILE", help="one JSON line for each operation")
    parser.add_argument("--json", action="store_true", help="print the report as JSON, without progress")
    options = parser.parse_args()
    seed = secrets.randbelow(1 << 32) if options.seed is None else options.seed
    print(f"torture: seed {seed}", file=sys.stderr)
    try:
        with tempfile.TemporaryDirectory(prefix="raftq-torture-", ignore_cleanup_errors=True) as folder:
            report, history = asyncio.run(
                torture(
                    Path(folder),
                    minutes=options.minutes,
                    agents=options.agents,
                    seed=seed,
                    history_file=options.history,
                    quiet=options.json,
                )
            )
    except (ClusterFailed, RequestNotSent, NoResponse) as failure:
        print(f"torture: {failure}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    for key in [*report.not_linearizable, *report.undecided][:5]:
        for operation in history.of_key(key):
            print(msgspec.json.encode(operation).decode(), file=sys.stderr)
    if options.json:
        print(msgspec.json.encode(report).decode())
    else:
        for field, value in msgspec.structs.asdict(report).items():
            print(f"{field.replace('_', ' ')}: {value if value != [] else 'none'}")
    return 0 if report.passed else 1


if __name__ == "__main__":
    with suppress(BrokenPipeError):
        sys.exit(main())
