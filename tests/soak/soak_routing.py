"""`make soak-routing`: the web example behind its Service, under random faults on the test cluster.

While a quorum runs and one of its members is fit, the leader's server must answer through the Service within 10 seconds
of Kubernetes showing a fault, or 30 seconds if the leader has lost the Kubernetes API. Two pods must never have the
leader label. No connection may fail while a leader without a quorum holds its label. After each round, three kinds of
readers of EndpointSlices must have exactly the leader, and none may have lacked an endpoint because of the bridge. The
exit code is 1 otherwise, and 130 after Ctrl-C. The seed determines the order of the scenarios, but not the timing of
the cluster.
"""

import argparse
import json
import os
import random
import shutil
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.soak import soak_options
from tests.soak.outage_history import format_samples
from tests.soak.routing_observer import RoutingObserver
from tests.soak.routing_scenarios import MAX_REPLICAS, ROUNDS, Scenario, schedule
from tests.soak.routing_scene import RoutingScene
from tests.support.cluster import cluster_access, images
from tests.support.cluster.cluster_access import CHART
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import Release, namespace
from tests.support.cluster.reader_history import Gap, gaps
from tests.support.cluster.route_history import two_addresses, two_endpoints, two_leaders
from tests.support.cluster.small_volumes import small_volumes
from tests.support.cluster.web_example import PORT, WebExample
from tests.support.paths import REPOSITORY
from tests.support.releases.released_main import RELEASE, source_of
from tests.support.slice_readers import READERS

_NEAR_MISS_S = 5.0
"""The agents' logs are also kept if an outage ends less than this many seconds before its limit."""
_FIGURES = {
    "total_s": "outage",
    "failed_s": "failed",
    "counted_s": "counted",
    "back_off_s": "back-off",
    "startup_s": "start-up",
}
"""The reported fields of `Outage`, and their headings."""
_LEGEND = """\
Each time is the longest of its rounds, in seconds. A round counts for every kind of event that it contains.
outage: the leader's server did not answer. failed: no server answered. counted: the time to which the limit applies.
back-off, start-up: excused by these documented delays."""
_READERS_LEGEND = """\
A gap is a period in which a reader of the Service's EndpointSlices had no endpoint. Times are in seconds.
union: like kube-proxy. per-slice: like Cilium and Linkerd. kubernetes-only: ignores the bridge, like ingress-nginx.
extra: while the reader that ignores the bridge had an endpoint. There must be no extra gap."""


class RoutingSoak:
    def __init__(self, scene: RoutingScene, options: argparse.Namespace) -> None:
        self.problems: list[str] = []
        self._scene = scene
        self._options = options
        self._say = soak_options.progress(options)
        self._rounds: list[dict[str, Any]] = []
        self._recorded_events: Counter[str] = Counter()
        self._overlaps: set[str] = set()
        self._services = (*scene.release.user_services, *scene.release.leader_services)
        self._started_at = time.monotonic()
        self._term = self._labelled_term()

    def run(self) -> None:
        options, scene = self._options, self._scene
        chosen = [each for each in ROUNDS if not options.only or each.__name__ in options.only]
        scene.rng.seed(options.seed)
        try:
            for scenario in schedule(chosen, random.Random(options.seed)):
                if scene.events.total() >= options.events or (self.problems and options.fail_fast):
                    break
                if self._elapsed_s() > options.minutes * 60:
                    self.problems.append(f"{options.events} events did not fit into the time. Fix: raise --minutes")
                    break
                if not self._play(scenario):
                    self.problems.append("the soak ended early, because even new pods did not recover")
                    break
        finally:
            self._save()

    def result(self) -> dict[str, Any]:
        """Return all figures, for JSON."""
        groups = {each.__name__: [one for one in self._rounds if one["scenario"] == each.__name__] for each in ROUNDS}
        kinds = {kind: [one for one in self._rounds if kind in one["events"]] for kind in sorted(self._recorded_events)}
        return {
            "seed": self._options.seed,
            "seconds": round(self._elapsed_s()),
            "events": dict(self._scene.events.most_common()),
            "scenarios": {name: _summarize(rounds) for name, rounds in groups.items() if rounds},
            "event_kinds": {kind: _summarize(rounds) for kind, rounds in kinds.items()},
            "readers": self._reader_figures(),
            "two_leaders": sorted(self._overlaps),
            "problems": self.problems,
            "rounds": self._rounds,
        }

    def _play(self, scenario: Scenario) -> bool:
        """Run and record one round. Return whether the members are healthy again."""
        scene, start, errors = self._scene, time.monotonic(), list[BaseException]()
        scene.steps, scene.snapshot = [], ""

        def attempt(step: Callable[[], None]) -> bool:
            try:
                step()
            except Exception as error:  # the round fails, but the remaining rounds are still informative
                errors.append(error)
                scene.snapshot = scene.snapshot or scene.release.evidence()
                return False
            return True

        try:
            if attempt(lambda: scenario(scene)):
                attempt(scene.hold)
            is_healthy = attempt(scene.repair) or attempt(lambda: scene.replace(*scene.release.members))
            if is_healthy:
                attempt(scene.check_readers)
            return is_healthy
        except KeyboardInterrupt:
            errors.append(KeyboardInterrupt("the round was not completed"))
            raise
        finally:
            self._record(scenario.__name__, time.monotonic() - start, errors)

    def _record(self, name: str, seconds: float, errors: Sequence[BaseException]) -> None:
        scene, number = self._scene, len(self._rounds) + 1
        samples, (outages, _) = scene.observer.end_round()
        problems = [
            f"no working endpoint for {each.counted_s:.1f} s beside a fit member (limit {each.limit_s:g} s)"
            for each in outages
            if each.is_violation
        ]
        # The round's log has the remaining lines of each error.
        problems += [f"{type(error).__name__}: {error}".strip().partition("\n")[0] for error in errors]
        problems += [f"two leaders: {overlap}" for overlap in self._new_overlaps()]
        figures = {field: round(max((getattr(each, field) for each in outages), default=0), 1) for field in _FIGURES}
        # Many elections under a high load show that a round failed because the agents got no processor time.
        elections, load = max(0, self._labelled_term() - self._term), round(os.getloadavg()[0], 1)
        self._term += elections
        context = {"steps": scene.steps, "seconds": round(seconds, 1), "elections": elections, "load_average": load}
        events = scene.events - self._recorded_events
        self._recorded_events += events
        self._rounds.append({"scenario": name, "events": dict(events), **context, **figures, "problems": problems})
        self.problems += [f"round {number}, {name}: {problem}" for problem in problems]
        self._save()

        times = ", ".join(f"{_FIGURES[field]} {value} s" for field, value in figures.items() if value) or "no outage"
        progress = f"{self._elapsed_s() / 60:4.1f} min, {scene.events.total():3}/{self._options.events} events"
        self._say(f"[{progress}] {name} ({seconds:.0f} s, elections {elections}, load {load}): {times}")
        began = time.strftime("%H:%M:%S", time.gmtime(time.time() - seconds))
        story = f"round {number} at {began} UTC, {name}: {'; '.join(scene.steps)}\n{format_samples(samples)}\n"
        with (self._options.output / "timeline.log").open("a") as timeline:
            print(story, file=timeline)
        if problems or any(each.counted_s > each.limit_s - _NEAR_MISS_S for each in outages):
            path = self._options.output / f"round-{number}.log"
            tracebacks = ["".join(traceback.format_exception(error)) for error in errors]
            path.write_text("\n".join([*problems, story, *tracebacks, scene.snapshot or scene.release.evidence()]))
            verdict = f"FAILED: {'; '.join(problems)}" if problems else "This round came close to the limit."
            self._say(f"{verdict}\nThe agents' logs are in {path}")

    def _labelled_term(self) -> int:
        return max((int(pod.term or 0) for pod in self._scene.release.pods.values()), default=0)

    def _new_overlaps(self) -> list[str]:
        watch = self._scene.release.watch
        slices = watch.slices.history
        found = {*two_leaders(watch.pods.history), *two_endpoints(slices, "web"), *two_addresses(slices)}
        new, self._overlaps = found - self._overlaps, found
        return sorted(new)

    def _reader_figures(self) -> dict[str, dict[str, dict[str, float]]]:
        """Return the figures of the gaps since the first round, by Service and reader."""
        release, now = self._scene.release, time.monotonic()
        history = release.watch.slices.history
        all_gaps, extra_gaps = gaps(history), gaps(history, only_extra=True)

        def durations(found: Sequence[Gap], service: str, reader: str) -> list[float]:
            own = (gap for gap in found if (gap.service, gap.reader) == (service, reader))
            return [gap.seconds(now) for gap in own if gap.start >= self._started_at]

        def figures(service: str, reader: str) -> dict[str, float]:
            seconds, extra_seconds = durations(all_gaps, service, reader), durations(extra_gaps, service, reader)
            return {
                "gaps": len(seconds),
                "total_s": round(sum(seconds), 2),
                "longest_s": round(max(seconds, default=0), 2),
                "extra_gaps": len(extra_seconds),
                "extra_s": round(sum(extra_seconds), 2),
            }

        return {service: {reader: figures(service, reader) for reader in READERS} for service in self._services}

    def _save(self) -> None:
        (self._options.output / "result.json").write_text(json.dumps(self.result(), indent=2) + "\n")

    def _elapsed_s(self) -> float:
        return time.monotonic() - self._started_at


def _summarize(rounds: Sequence[Mapping[str, Any]]) -> dict[str, float]:
    return {
        "rounds": len(rounds),
        "failed_rounds": sum(bool(each["problems"]) for each in rounds),
        **{field: max(each[field] for each in rounds) for field in _FIGURES},
    }


def _rows(heading: str, summaries: Mapping[str, Mapping[str, float]]) -> list[str]:
    lines = [f"{heading:34}" + "".join(f"{each:>10}" for each in ("passed", *_FIGURES.values()))]
    for name, row in summaries.items():
        passed = f"{row['rounds'] - row['failed_rounds']}/{row['rounds']}"
        lines.append(f"{name:34}{passed:>10}" + "".join(f"{row[field]:10.1f}" for field in _FIGURES))
    return lines


def _reader_rows(services: Mapping[str, Mapping[str, Mapping[str, float]]]) -> list[str]:
    headings = ("gaps", "total", "longest", "extra", "extra time")
    lines = [f"{'Service and reader':38}" + "".join(f"{each:>11}" for each in headings)]
    for service, readers in services.items():
        for reader, row in readers.items():
            cells = f"{row['gaps']:11}{row['total_s']:11.2f}{row['longest_s']:11.2f}"
            lines.append(f"{f'{service}, {reader}':38}{cells}{row['extra_gaps']:11}{row['extra_s']:11.2f}")
    return lines


def table(result: Mapping[str, Any]) -> str:
    events, rounds = result["events"], result["rounds"]
    back_offs = [each["back_off_s"] for each in rounds if each["back_off_s"]]
    lines = [
        *_rows("scenario", result["scenarios"]),
        "",
        *_rows("kind of event", result["event_kinds"]),
        _LEGEND,
        "",
        *_reader_rows(result["readers"]),
        _READERS_LEGEND,
        "",
        f"{sum(events.values())} events in {len(rounds)} rounds and {result['seconds'] / 60:.1f} minutes: "
        + ", ".join(f"{kind} {count}" for kind, count in events.items()),
        f"rounds with a back-off: {len(back_offs)}, for {sum(back_offs):.1f} s in total",
        f"moments with two leaders: {len(result['two_leaders'])}",
        *(f"FAILED: {problem}" for problem in result["problems"]),
    ]
    return "\n".join(lines)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the soak, and return the exit code."""
    parser = argparse.ArgumentParser(prog="soak-routing", description=__doc__.partition("\n\n")[2])
    parser.add_argument("--events", type=int, default=200, metavar="N", help="number of faults to inject [200]")
    parser.add_argument("--fail-fast", action="store_true", help="stop after the first round that fails")
    parser.add_argument("--released", action="store_true", help="test the chart and the image of the latest release")
    parser.add_argument(
        "--output",
        type=Path,
        default=REPOSITORY / "build" / "soak-routing" / time.strftime("%Y%m%d-%H%M%S"),
        metavar="FOLDER",
        help="new folder for result.json and the logs [build/soak-routing/TIME]",
    )
    options = soak_options.parse(parser, arguments, [each.__name__ for each in ROUNDS], minutes=30.0)
    if options.events < 1:
        parser.error("--events must be at least 1")
    if options.output.exists():
        parser.error(f"{options.output} already exists: give --output the name of a new folder")
    faults = soak_options.begin(parser.prog)
    soak_options.progress(options)(f"seed {options.seed}, {options.events} events, results in {options.output}")
    try:
        return _run(options, faults)
    except AssertionError as error:
        print(f"{parser.prog}: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130


def _run(options: argparse.Namespace, faults: Faults) -> int:
    image = images.released(RELEASE) if options.released else images.current()
    source = source_of(RELEASE) if options.released else REPOSITORY
    # Upgrades use a copy, so that an edit of the chart during the soak does not restart the pods.
    chart = shutil.copytree(source / CHART.relative_to(REPOSITORY), options.output / "chart")
    with (
        cluster_access.open_access() as access,
        small_volumes(MAX_REPLICAS) as volumes,
        namespace("routing") as name,
        Release(access, name) as release,
    ):
        has_leader_ports = "leaderPorts:" in (chart / "values.yaml").read_text()
        ports = (PORT,) if has_leader_ports else ()
        example = WebExample(release, image, *volumes.values, chart=chart, leader_ports=ports)
        release.wait_settled()
        example.wait_routed()
        with RoutingObserver(example) as observer:
            scene = RoutingScene(example, observer, faults, volumes, image, chart)
            soak = RoutingSoak(scene, options)
            with scene.repairs, soak_options.reporting(options, soak.result, table):
                soak.run()
    return 1 if soak.problems else 0


if __name__ == "__main__":
    sys.exit(main())
