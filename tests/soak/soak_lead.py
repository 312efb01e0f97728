"""Runs examples/fastapi_service, three pods with four workers each, under random faults on the test cluster.

Usage: `python -m tests.soak.soak_lead [--faults N] [--minutes M] [--seed S] [--only NAME,NAME] [--json]`

The faults come one at a time, each when all twelve workers are candidates again. The soak checks these guarantees from
the loop's writes and the clients' requests, and not from what the agents report:

- Two loops never run at the same time, and each loop has a higher fencing token than the one before. The exception is
  a loop that was frozen until it was replaced. It may continue for 1 second after it resumes, and the store rejects it.
- A loop runs again after each fault. Faults of a standby or of a minority of the agents do not stop the loop at all.
- Every HTTP request succeeds within 5 seconds, unless the fault has killed or frozen a process to which the request may
  have gone (`request_history.py`). Moves, partitions, rollouts, graceful pod deletions and faults of the agents excuse
  nothing.

The exit code is 1 if a guarantee was violated, and 130 after Ctrl-C. The seed determines the order of the faults.
"""

import argparse
import random
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from statistics import median
from typing import Any

from tests.soak import soak_options
from tests.soak.lead_faults import LEAD_FAULTS, LeadFault, LeadTarget
from tests.soak.program_faults import NOTHING_STOPS, Scene, slack_s
from tests.soak.soak_programs import Deck
from tests.soak.worker_load import WorkerLoad
from tests.support import timeouts
from tests.support.cluster import cluster_access, fastapi_example, images
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.elected_workload import let_agents_read_pods
from tests.support.cluster.fastapi_example import FastApiExample
from tests.support.cluster.program_reports import Run
from tests.support.cluster.raftq_release import STEADY, Release, namespace
from tests.support.waiting import Unanswered

_STEADY_S = 0.3
"""Seconds for which a loop must have run after a fault before it counts as running again."""


class LeadSoak:
    def __init__(
        self, scene: Scene, example: FastApiExample, load: WorkerLoad, seed: int, say: Callable[[str], None]
    ) -> None:
        self.pauses: defaultdict[str, list[float]] = defaultdict(list)
        """The longest time without a write during and after each fault, in seconds, by the name of the fault."""
        self.problems: dict[object, str] = {}
        self._scene = scene
        self._example = example
        self._load = load
        self._seed = seed
        self._say = say
        self._latest = "the start"
        self._frozen: set[Run] = set()
        """The loops that were frozen until they were replaced."""

    @property
    def caused(self) -> int:
        return sum(map(len, self.pauses.values()))

    def run(self, faults: int, seconds: float, names: Sequence[str] = ()) -> None:
        """Cause this number of faults, but begin none after `seconds`. `names` restricts the kinds of faults."""
        kinds = [fault for fault in LEAD_FAULTS if not names or fault.cause.__name__ in names]
        deck, rng = Deck(kinds, random.Random(self._seed)), random.Random(f"{self._seed} targets")
        end = time.monotonic() + seconds
        try:
            while self.caused < faults and time.monotonic() < end:
                run = self._example.wait_settled()
                self._cause(deck.draw(), LeadTarget(self._scene, self._example, self._load, run, rng))
                self.check()
        except (AssertionError, Unanswered) as error:
            self._report("stuck", str(error))
        self.check()

    def _cause(self, fault: LeadFault, target: LeadTarget) -> None:
        name, history, start = fault.cause.__name__, self._example.history, time.monotonic()
        self._latest = f"{name} of {target.run} at {time.strftime('%X')}"
        fault.cause(target)
        undone = time.monotonic()

        def runs_again() -> bool:
            run = history.working()
            if run is None or (fault.ends_loop and run == target.run):
                return False
            return history.runs[run] - max(undone, run.started) > _STEADY_S

        self._scene.wait("a loop", runs_again, timeouts.RECOVERY_S)
        self._scene.release.wait_settled()
        run = self._example.wait_settled()
        pause = history.pause_since(start)
        self.pauses[name].append(pause)
        if name in ("freeze_holder", "freeze_pod"):
            self._frozen.add(target.run)
        took = time.monotonic() - start
        self._say(f"{time.strftime('%X')} {self.caused:4} {name}: {pause:.2f} s without a loop, {took:.1f} s in all")
        if fault.promise is NOTHING_STOPS and run != target.run:
            self._report(start, f"the loop was replaced by {run}")
        elif pause > fault.promise.seconds + slack_s():
            self._report(start, f"there was no loop for {pause:.2f} s, and the promise is: {fault.promise.words}")

    def check(self) -> None:
        """Report the overlaps and the failed requests that have not been reported yet."""
        found: dict[object, str] = {**self._example.history.problems()}
        for request in self._load.history.unexcused():
            ago = time.monotonic() - request.until
            found[request] = f"a request failed {ago:.1f} s ago: {request.destination}, {request.error}"
        for number, key in enumerate([key for key in found if key not in self.problems]):
            self._report(key, found[key], with_logs=number == 0)

    def _report(self, key: object, text: str, with_logs: bool = True) -> None:
        self.problems[key] = f"{text} (after {self._latest})"
        self._say(f"{time.strftime('%X')} BROKEN: {self.problems[key]}")
        if with_logs:
            with suppress(Unanswered):
                self._say(self._example.kubectl("logs", "--selector=app=api", "--prefix", "--timestamps", "--tail=15"))

    def result(self) -> dict[str, Any]:
        """Return all figures, for JSON."""
        history, load = self._example.history, self._load
        rejected = history.storage.rejected.copy()
        return {
            "seed": self._seed,
            "faults": {
                name: {"times": len(pauses), "median": round(median(pauses), 3), "longest": round(max(pauses), 3)}
                for name, pauses in self.pauses.items()
            },
            "loops": len(history.runs),
            "accepted writes": history.storage.accepted,
            "rejected writes": rejected.total(),
            "rejected writes of frozen loops": sum(rejected[run] for run in self._frozen),
            "answered requests": dict(load.answered),
            "answered by the holder": load.answered_by_holder,
            "excused requests": dict(load.history.excused()),
            "unexcused requests": len(load.history.unexcused()),
            "problems": [*self.problems.values()],
        }


@contextmanager
def staged(
    access: Access, image: Image, example_image: Image, faults: Faults, seed: int, say: Callable[[str], None] = print
) -> Iterator[LeadSoak]:
    """Install the agents and the example, and start the clients. All faults are undone at the end."""
    with ExitStack() as stack:
        own, shop = stack.enter_context(namespace("agents")), stack.enter_context(namespace("lead"))
        release = stack.enter_context(Release(access, own))
        release.install(image, *STEADY)
        let_agents_read_pods(shop, own)  # so that the agents look for proof of an exit, which they must not find
        example = stack.enter_context(fastapi_example.deployed(release, shop, example_image))
        scene = Scene(access, image, release, faults, threading.Event())
        example.wait_ready()
        scene.wait("the first loop", example.history.working, timeouts.RECOVERY_S)
        place = cluster_access.Place("services", shop, example.name, *example.service_address())
        scene.wait("a route through the Service", lambda: release.json(place, "/"), timeouts.CONDITION_S)
        load = stack.enter_context(WorkerLoad(example))
        stack.callback(faults.heal)
        yield LeadSoak(scene, example, load, seed, say)


# -------------------------------------------------------------------------------------------------------------- command


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the soak, and return the exit code."""
    parser = argparse.ArgumentParser(prog="soak-lead", description=__doc__.partition("\n")[0])
    parser.add_argument("--faults", type=int, default=200, metavar="N", help="[200]")
    options = soak_options.parse(parser, arguments, [fault.cause.__name__ for fault in LEAD_FAULTS], minutes=40.0)
    faults = soak_options.begin(parser.prog)
    say = soak_options.progress(options)
    say(f"seed {options.seed}, {options.faults} faults, at most {options.minutes:g} minutes")
    try:
        image, example_image = images.current(), images.derived(fastapi_example.FOLDER)
        with (
            cluster_access.open_access() as access,
            staged(access, image, example_image, faults, options.seed, say) as soak,
        ):
            with soak_options.reporting(options, soak.result, table):
                soak.run(options.faults, options.minutes * 60, options.only)
            return 1 if soak.problems else 0
    except KeyboardInterrupt:
        return 130


def table(result: Mapping[str, Any]) -> str:
    def by_route(counts: Mapping[str, int]) -> str:
        return ", ".join(f"{count:,} {route}" for route, count in sorted(counts.items())) or "none"

    faults = sorted(result["faults"].items(), key=lambda item: -item[1]["longest"])
    lines = [
        f"{'seconds without a loop after':32}{'times':>6}{'median':>8}{'longest':>9}",
        *(f"{name:32}{each['times']:6}{each['median']:8.2f}{each['longest']:9.2f}" for name, each in faults),
        f"{sum(each['times'] for _, each in faults)} faults, {result['loops']} loops",
        f"writes: {result['accepted writes']:,} accepted, and {result['rejected writes']:,} rejected, of which "
        f"{result['rejected writes of frozen loops']:,} came from frozen loops",
        f"requests answered: {by_route(result['answered requests'])}; "
        f"{result['answered by the holder']:,} of them by the holder",
        f"requests that failed while a process was killed or frozen: {by_route(result['excused requests'])}",
        f"other failed requests: {result['unexcused requests']:,}",
        f"seed {result['seed']}: {len(result['problems']) or 'no'} violated guarantees",
        *(f"  {each}" for each in result["problems"]),
    ]
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
