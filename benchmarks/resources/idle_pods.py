"""Measures the memory, CPU usage and Kubernetes API requests of idle agents on Kubernetes."""

import time
from collections.abc import Iterator

from benchmarks.shared.agent_metrics import scrape, total
from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.stage import Stage

_MIN_IDLE_S = 130.0
"""Minimum duration of the benchmark `idle`: about four times the interval at which agents read their pods.

All agents read their pods at about the same time, so a shorter measurement would often count no requests.
"""


def measure_idle(stage: Stage) -> Iterator[Figure]:
    """Measure the memory, CPU usage and Kubernetes API requests of idle agents. The watch on pods is not counted."""
    release = stage.release
    leader = release.wait_settled()
    time.sleep(30)  # until what earlier rows caused is over
    before, start = {name: scrape(release, name) for name in release.members}, time.monotonic()
    time.sleep(max(_MIN_IDLE_S, stage.idle_seconds))
    after, passed_s = {name: scrape(release, name) for name in release.members}, time.monotonic() - start

    def per_second(name: str, metric: str, *methods: str) -> float:
        grown = total(after[name], metric, methods) - total(before[name], metric, methods)
        return grown / passed_s

    for kind, methods, goal in ("write", ("PATCH", "POST"), "0"), ("read", ("GET",), "130"):
        hourly = [3600 * per_second(name, "raftq_api_requests_total", *methods) for name in release.members]
        yield figure(f"Kubernetes API {kind}s per hour by an idle agent", "requests", goal, hourly)
    reads = 3600 * per_second(leader.name, "raftq_api_requests_total", "GET")
    yield figure("Kubernetes API reads per hour by an idle leader", "requests", "", [reads])
    memory = [total(samples, "process_resident_memory_bytes") / 2**20 for samples in after.values()]
    yield figure("memory usage of an idle agent", "MiB", "62", memory)
    cpu = {name: 100 * per_second(name, "process_cpu_seconds_total") for name in release.members}
    yield figure("CPU usage of an idle leader", "% of a core", "1.5", [cpu.pop(leader.name)])
    yield figure("CPU usage of an idle follower", "% of a core", "", list(cpu.values()))
