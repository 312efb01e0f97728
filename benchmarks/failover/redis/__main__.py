"""Compares examples/redis_replicas with Sentinel and with a single Redis.

The installations run one after the other on the fault-injecting cluster, with the same image and persistence. A
redis-py client writes every 5 ms, with timeouts of 1 s. Each round applies one fault to the primary's pod, and measures
the longest pause between two acknowledged writes until all pods have recovered.
"""

import argparse
import csv
import random
import statistics
import sys
import time
import traceback
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from benchmarks.failover.redis.controls import FAILOVER_TIMEOUT_S, RedisWithSentinel, SingleRedis
from benchmarks.shared.progress import say
from tests.soak import soak_options
from tests.support import timeouts
from tests.support.cluster import cluster_access, images
from tests.support.cluster.cluster_access import Access
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.proxied_examples import REDIS
from tests.support.cluster.raftq_release import namespace
from tests.support.cluster.redis_replicas import PASSWORD, RedisInstallation, on_separate_nodes
from tests.support.cluster.route_history import Pod
from tests.support.redis_writers import Writer

CONTENDERS = ("raftq", "sentinel", "single")
ROUNDS = {"memory": 1, "rate": 3, "redis-killed": 5, "deletion": 5, "elector-killed": 3, "node-lost": 3}
"""The elector is the agent or the Sentinel."""
_FOR_SINGLE = ("memory", "redis-killed", "deletion")
_REQUESTS = 40_000

_Samples = Iterator[tuple[str, float]]


@contextmanager
def _installed(contender: str, access: Access) -> Iterator[RedisInstallation]:
    server = images.derived(REDIS)
    if contender == "raftq":
        with on_separate_nodes(access, images.current(), server) as example:
            yield example
    else:
        with namespace(contender) as name:
            yield (RedisWithSentinel if contender == "sentinel" else SingleRedis)(access, name, server)


def _idle_pods(installation: RedisInstallation) -> list[Pod]:
    if isinstance(installation, RedisWithSentinel):
        installation.reconnect_sentinels()
    return installation.settle()


def _memory(installation: RedisInstallation, faults: Faults) -> _Samples:
    for pod in installation.settle():
        rows = []
        for process in faults.processes(installation.namespace, pod.name):
            with suppress(FileNotFoundError, ProcessLookupError):  # a child of Redis has exited
                rows += [line.split() for line in (process / "smaps_rollup").read_text().splitlines()]
        for kind in "Rss", "Pss":
            yield f"{kind.upper()} of a pod, MiB", sum(int(row[1]) for row in rows if row[0] == f"{kind}:") / 1024


def _rates(installation: RedisInstallation) -> _Samples:
    """Run redis-benchmark in a replica's pod. Only the example's Service leads through a proxy."""
    primary, replica, *_ = _idle_pods(installation)
    for route, host in ("through the Service", installation.address()), ("directly", primary.address):
        command = f"redis-benchmark -h {host} -a {PASSWORD} -t set,get -c 50 -n {_REQUESTS} --csv"
        output = installation.kubectl("exec", replica.name, "--container=redis", "--", *command.split())
        for row in csv.DictReader(output.splitlines()):
            yield f"{row['test']} {route}, 1,000/s", float(row["rps"]) / 1000


def _pause(event: str, installation: RedisInstallation, faults: Faults, chance: random.Random) -> _Samples:
    has_sentinel = isinstance(installation, RedisWithSentinel)
    container = {"redis-killed": "redis", "elector-killed": "sentinel" if has_sentinel else "agent"}.get(event, "")
    # The kubelet delays every restart of a container but the first.
    while installation.restarts(primary := _idle_pods(installation)[0], container):
        installation.kubectl("delete", "pod", primary.name)
    with Writer(installation.client(), confirms=False, every_s=0.005) as writer:
        writer.wait_for_writes()
        time.sleep(chance.random())  # the fault must not always fall at the same point between two heartbeats
        injected_at = time.monotonic()
        if container:
            installation.crash(faults, primary, container)
        elif event == "deletion":
            installation.kubectl("delete", "pod", primary.name)
        else:
            with faults.lost_node(primary.node or ""):
                writer.wait_for_writes(200, timeouts.RECOVERY_S)
        installation.settle()
        if has_sentinel and container != "sentinel":
            # A Sentinel starts no failover for twice its timeout after an attempt, which begins within 3 seconds.
            time.sleep(max(0, injected_at + 3 + 2 * FAILOVER_TIMEOUT_S - time.monotonic()))
        writer.wait_for_writes()
    yield f"pause after {event}, s", writer.longest_pause_s()


def _measure(installation: RedisInstallation, faults: Faults, options: argparse.Namespace) -> _Samples:
    chance = random.Random(options.seed)
    for step in options.only or ROUNDS:
        if installation.size == 1 and step not in _FOR_SINGLE:
            continue
        for _ in range(options.rounds or ROUNDS[step]):
            if step == "memory":
                yield from _memory(installation, faults)
            elif step == "rate":
                yield from _rates(installation)
            else:
                yield from _pause(step, installation, faults, chance)


def table(result: Mapping[str, Any]) -> str:
    def cell(values: Sequence[float]) -> str:
        return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})" if values else "-"

    lines = [f"{'median (range)':34}" + "".join(f"{each:>28}" for each in CONTENDERS)]
    for figure, samples in result["samples"].items():
        lines.append(f"{figure:34}" + "".join(f"{cell(samples.get(each, [])):>28}" for each in CONTENDERS))
    return "\n".join([*lines, *(f"the run of {each} is incomplete" for each in result["incomplete"])])


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.failover.redis", description=__doc__)
    parser.add_argument("--contenders", nargs="+", choices=CONTENDERS, default=CONTENDERS, help="[all]")
    parser.add_argument("--rounds", type=int, metavar="N", help="[5 for redis-killed and deletion, 3 for other faults]")
    options = soak_options.parse(parser, arguments, ROUNDS, minutes=40.0)
    if options.rounds is not None and options.rounds < 1:
        parser.error("--rounds must be at least 1")
    faults = soak_options.begin(parser.prog)
    deadline = time.monotonic() + options.minutes * 60
    samples: dict[str, dict[str, list[float]]] = {}
    incomplete = list(options.contenders)
    result = {"samples": samples, "incomplete": incomplete}
    with cluster_access.open_access() as access, soak_options.reporting(options, lambda: result, table):
        for contender in options.contenders:
            with _installed(contender, access) as installation:
                try:
                    for figure, value in _measure(installation, faults, options):
                        say(f"{contender}: {figure}: {value:.2f}")
                        samples.setdefault(figure, {}).setdefault(contender, []).append(round(value, 3))
                        if time.monotonic() > deadline:
                            sys.exit("the rounds did not fit into the time. Fix: raise --minutes")
                    incomplete.remove(contender)
                except Exception:  # the other installations can still be measured
                    say(f"{traceback.format_exc()}{installation.logs()}")
    return 1 if incomplete else 0


if __name__ == "__main__":
    sys.exit(main())
