"""Measures the failover of a Kubernetes Lease without raftq, as a control."""

from collections.abc import Iterator

from benchmarks.failover.comparison import installation
from benchmarks.failover.comparison.contender import MAIN_ROUTE
from benchmarks.failover.comparison.events import EVENTS
from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.stage import Stage


def measure_plain_lease(event: str, stage: Stage) -> Iterator[Figure]:
    """Measure one event of `make bench-failover`, for a Kubernetes Lease with the usual timings."""
    with installation.installed(stage.access, stage.image, ["lease"]) as contenders:
        rounds = EVENTS[event].measure(contenders, stage.faults, stage.few_rounds)["lease"]
    what = f"without raftq, with a Lease of 15 s: {EVENTS[event].title.lower()} → {EVENTS[event].first_figure}"
    yield figure(what, "s", "", [each[MAIN_ROUTE].outcome.moved_s for each in rounds])
