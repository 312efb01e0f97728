"""The command `python -m simulator`, which runs simulations, checks mutations, or replays a violation or a trace.

The command shows a progress bar in a terminal, and prints plain lines to a pipe. With `--json`, the standard output is
one JSON object. The exit code is 1 if an invariant is violated, a mutation is not detected or a replay differs from its
trace, and 2 if an argument or a file is invalid.
"""

import argparse
import json
import secrets
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import msgspec
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, SpinnerColumn, TextColumn, TimeRemainingColumn
from rich.table import Column, Table

from raftq_k8s.node.trace import MAGIC, TraceEnding
from simulator.faults import FAULT_KINDS, SCRIPTED_KINDS, FaultPlan, describe_fault
from simulator.mutations import MUTATIONS
from simulator.replay import ReplayDifference, TraceReader, TraceReplay, TraceUnreadable
from simulator.runner import (
    MutationResult,
    SimulationSummary,
    ViolationReport,
    report_violation,
    run_mutations,
    run_seeds,
)
from simulator.simulation import FoundViolation, SimulationResult, simulate

DEFAULT_SEEDS = 200
DEFAULT_SECONDS = 20.0
MAX_REPORTS = 3
"""Maximum number of violations that are reduced and saved, because reducing a fault plan is slow."""
PLAIN_PROGRESS_INTERVAL_S = 5.0
MAX_ARGUMENT_LENGTH = 500
"""Maximum number of characters to print of a call's arguments or result, which may contain long commands."""

_ENDINGS = {
    TraceEnding.STOPPED: "the trace ends because the node was stopped",
    TraceEnding.FULL: "the trace ends because the file reached its maximum size, but the node kept running",
    TraceEnding.TORN: "the recorded process was killed or is still running",
}


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit code."""
    parser = _parser()
    options = parser.parse_args(arguments)
    if options.replay is not None:
        return replay(options.replay, options.json)
    if options.mutations:
        return hunt_mutations(options.seed, options.json)
    first = secrets.randbelow(1 << 40) if options.seed is None else options.seed
    return run(range(first, first + options.seeds), options.faults, options.seconds, options.json)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m simulator",
        description="Simulate Raft clusters under random faults, such as crashes, partitions and slow disks, and "
        "check Raft's invariants. Each run is determined entirely by a number called its seed. If a run violates an "
        "invariant, the simulator prints a reduced list of faults that reproduces the violation.",
    )
    parser.add_argument(
        "--seeds",
        type=_positive,
        default=DEFAULT_SEEDS,
        metavar="N",
        help=f"number of consecutive seeds to run (default: {DEFAULT_SEEDS})",
    )
    parser.add_argument(
        "--seed",
        type=_seed,
        metavar="N",
        help="first seed to run (default: a random seed; with --mutations, a seed known to expose each bug)",
    )
    parser.add_argument(
        "--faults",
        type=fault_kinds,
        default=tuple(FAULT_KINDS),
        metavar="KIND,KIND",
        help="kinds of faults to inject, as listed in simulator/README.md (default: all except the scripted scenarios)",
    )
    parser.add_argument(
        "--seconds",
        type=_seconds,
        default=DEFAULT_SECONDS,
        metavar="S",
        help=f"simulated seconds during which each run injects faults (default: {DEFAULT_SECONDS:g})",
    )
    parser.add_argument(
        "--mutations", action="store_true", help="check that the simulator detects each of its deliberate bugs"
    )
    parser.add_argument(
        "--replay",
        type=Path,
        metavar="FILE",
        help="replay a saved violation, or a trace recorded with raftq agent --trace",
    )
    parser.add_argument("--json", action="store_true", help="print the results as one JSON object at the end")
    return parser


def _positive(text: str) -> int:
    if (number := int(text)) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return number


def _seed(text: str) -> int:
    if (number := int(text)) < 0:
        raise argparse.ArgumentTypeError("must not be negative")
    return number


def _seconds(text: str) -> float:
    if not 1 <= (number := float(text)) <= 3600:
        raise argparse.ArgumentTypeError("must be from 1 to 3600")
    return number


def fault_kinds(names: str) -> tuple[str, ...]:
    """Parse a comma-separated list of fault kinds, or raise `ArgumentTypeError`.

    An empty list selects all kinds except the scripted scenarios.
    """
    kinds = tuple(name.strip() for name in names.split(",") if name.strip())
    unknown = [kind for kind in kinds if kind not in {**FAULT_KINDS, **SCRIPTED_KINDS}]
    if unknown:
        known = ", ".join([*FAULT_KINDS, *SCRIPTED_KINDS])
        raise argparse.ArgumentTypeError(f"unknown fault: {', '.join(unknown)} (choose from {known})")
    if len({kind in SCRIPTED_KINDS for kind in kinds}) > 1:
        raise argparse.ArgumentTypeError(
            f"the scripted scenarios ({', '.join(SCRIPTED_KINDS)}) cannot be combined with other faults"
        )
    return kinds or tuple(FAULT_KINDS)


# ---------------------------------------------------------------------------------------------------------------- seeds


def run(seeds: range, kinds: tuple[str, ...], seconds: float, as_json: bool) -> int:
    console = Console(stderr=as_json)
    summary = SimulationSummary()
    began = time.monotonic()
    for result in _with_progress(run_seeds(seeds, kinds, seconds * 1000.0), len(seeds), console, quiet=as_json):
        summary.add(result)
    took_s = time.monotonic() - began
    reports = [report_violation(result, kinds, seconds * 1000.0) for result in summary.violations[:MAX_REPORTS]]
    files = [_save(report) for report in reports]
    if as_json:
        print(json.dumps({"first_seed": seeds.start, **_summary_json(summary, reports, files)}))
    else:
        _print_summary(summary, took_s, seeds.start, console)
        for report, file in zip(reports, files, strict=True):
            _print_report(report, file, kinds, seconds, console)
        for result in summary.violations[MAX_REPORTS:]:
            assert result.violation is not None
            _print(console, f"seed {result.seed}: {result.violation.invariant}: {result.violation.what}")
    return 1 if summary.violations else 0


def _with_progress(
    results: Iterable[SimulationResult], total: int, console: Console, *, quiet: bool
) -> Iterator[SimulationResult]:
    if quiet:
        yield from results
        return
    if not console.is_terminal:
        yield from _with_plain_progress(results, total)
        return
    columns = (
        SpinnerColumn(),
        BarColumn(bar_width=10),
        MofNCompleteColumn(table_column=Column(min_width=2 * len(str(total)) + 1)),
        TimeRemainingColumn(table_column=Column(min_width=len("0:00:00"))),
        TextColumn("{task.description}"),
    )
    with Progress(*columns, console=console) as progress:
        task = progress.add_task("running the first seeds", total=total)
        faults = elections = violations = 0
        began = time.monotonic()
        for done, result in enumerate(results, start=1):
            faults += sum(result.faults.values())
            elections += result.elections
            violations += result.violation is not None
            rate = _rate(done / (time.monotonic() - began))
            # The violations come first, because a narrow terminal truncates the line.
            description = f"{violations} violations · {rate} · {faults} faults · {elections} elections"
            progress.update(task, advance=1, description=description)
            yield result


def _with_plain_progress(results: Iterable[SimulationResult], total: int) -> Iterator[SimulationResult]:
    began = printed_at = time.monotonic()
    for done, result in enumerate(results, start=1):
        now = time.monotonic()
        if now - printed_at > PLAIN_PROGRESS_INTERVAL_S:
            printed_at = now
            print(f"{done} of {total} seeds, {_rate(done / (now - began))}", flush=True)
        yield result


def _rate(per_second: float) -> str:
    return f"{per_second:.0f} seeds/s" if per_second >= 10 else f"{per_second:.1f} seeds/s"


def _print_summary(summary: SimulationSummary, took_s: float, first_seed: int, console: Console) -> None:
    faults = ", ".join(f"{kind} {count}" for kind, count in sorted(summary.faults.items()))
    seeds = f"seed {first_seed}" if summary.seeds == 1 else f"{summary.seeds} seeds starting at {first_seed}"
    _print(
        console,
        f"{seeds}: {summary.simulated_ms / 60_000:.1f} simulated minutes in {took_s:.1f} s",
        f"{summary.steps} steps, {summary.elections} elections, {summary.commits} commits, {summary.reads} reads, "
        f"{summary.lease_reads} lease reads, {summary.snapshots} snapshots, "
        f"{summary.installed_snapshots} snapshots installed, {summary.redeliveries} messages redelivered, "
        f"{summary.runs_with_checksums} runs compared checksums",
        f"faults injected: {faults or 'none'}",
        f"violations: {len(summary.violations)}",
    )


def _print_report(
    report: ViolationReport, file: Path, kinds: tuple[str, ...], seconds: float, console: Console
) -> None:
    found = report.violation
    faults = f" --faults {','.join(kinds)}" if kinds != tuple(FAULT_KINDS) else ""
    lasting = f" --seconds {seconds:g}" if seconds != DEFAULT_SECONDS else ""
    _print(
        console,
        "",
        f"seed {found.seed}, step {found.step}, at {found.at_ms / 1000:.3f} s: {found.invariant}: {found.what}",
    )
    _print_plan(report.plan, report.smallest, console)
    _print(
        console,
        f"to replay the reduced run:  python -m simulator --replay {file}",
        f"to repeat the original run: python -m simulator --seed {found.seed} --seeds 1{faults}{lasting}",
    )


def _print_plan(plan: FaultPlan, found: FoundViolation, console: Console) -> None:
    style = "stream" if plan.stream else "datagram"
    _print(
        console,
        f"reduced run with {len(plan.configs)} members, {plan.clients} clients, {style} transport and "
        f"{len(plan.faults)} faults:",
        *(f"  {describe_fault(fault)}" for fault in plan.faults),
        *(
            [f"  at {plan.duration / 1000:6.3f} s  members lost: up to {plan.lost_members}"]
            if plan.lost_members
            else []
        ),
        f"  step {found.step}, at {found.at_ms / 1000:.3f} s: {found.invariant}: {found.what}",
    )


def _print(console: Console, *lines: str) -> None:
    for line in lines:
        console.print(line, markup=False, highlight=False, soft_wrap=True)


def _save(report: ViolationReport) -> Path:
    file = Path(f"raftq-violation-{report.violation.seed}.json")
    file.write_bytes(msgspec.json.format(msgspec.json.encode(report)))
    return file


def _summary_json(summary: SimulationSummary, reports: list[ViolationReport], files: list[Path]) -> dict[str, object]:
    replays = {report.violation.seed: str(file) for report, file in zip(reports, files, strict=True)}
    return {
        "seeds": summary.seeds,
        "simulated_seconds": round(summary.simulated_ms / 1000.0, 3),
        "elections": summary.elections,
        "commits": summary.commits,
        "faults": dict(sorted(summary.faults.items())),
        "violations": [
            {**msgspec.to_builtins(result.violation), "replay": replays.get(result.seed)}
            for result in summary.violations
        ],
    }


# ------------------------------------------------------------------------------------------------------------ mutations


def hunt_mutations(first_seed: int | None, as_json: bool) -> int:
    console = Console(stderr=as_json)
    results: list[MutationResult] = []
    for result in run_mutations(list(MUTATIONS), first_seed):
        results.append(result)
        if console.is_terminal and not as_json:
            _print(console, f"{len(results)}/{len(MUTATIONS)} {result.name}: {result.caught_by or 'not caught'}")
    if as_json:
        found = [{"name": each.name, "caught_by": each.caught_by, "seed": each.seed} for each in results]
        print(json.dumps({"mutations": found}))
    else:
        table = Table("mutation", "bug", "caught by", "seed", box=None)
        for each in results:
            seed = "" if each.seed is None else str(each.seed)
            table.add_row(each.name, each.description, each.caught_by or "[red]not caught[/]", seed)
        console.print(table)
    return 0 if all(each.caught_by for each in results) else 1


# -------------------------------------------------------------------------------------------------------------- replays


def replay(file: Path, as_json: bool) -> int:
    """Replay a saved violation or the trace of an agent."""
    console = Console(stderr=as_json)
    try:
        with file.open("rb") as opened:
            if opened.read(len(MAGIC)) == MAGIC:
                opened.seek(0)
                trace = TraceReader(opened)
                return _replay_trace(trace, console, as_json)
        report = msgspec.json.decode(file.read_bytes(), type=ViolationReport)
    except OSError as error:
        return _cannot_replay(file, error.strerror or str(error))
    except TraceUnreadable as error:
        return _cannot_replay(file, str(error))
    except msgspec.DecodeError as error:
        return _cannot_replay(file, f"the file is neither the trace of an agent nor a saved violation: {error}")
    return _replay_violation(report, console, as_json)


def _cannot_replay(file: Path, reason: str) -> int:
    print(f"cannot replay {file}: {reason}", file=sys.stderr)
    return 2


def _replay_violation(report: ViolationReport, console: Console, as_json: bool) -> int:
    result = simulate(report.plan)
    if as_json:
        summary = SimulationSummary()
        summary.add(result)
        print(json.dumps(_summary_json(summary, [], [])))
    elif result.violation is None:
        _print(
            console,
            f"no violation in {result.steps} steps, although the saved run violated this invariant: "
            f"{report.smallest.invariant}",
        )
    else:
        _print_plan(report.plan, result.violation, console)
    return 1 if result.violation is not None else 0


def _replay_trace(trace: TraceReader, console: Console, as_json: bool) -> int:
    replayed = TraceReplay(trace)
    for event in replayed.run():
        _print(console, f"{event.after_ms / 1000:10.3f} s  call {event.call:<7} {event.what}")
    member, release = replayed.driver.identity.member, trace.start.release
    difference = replayed.difference
    if as_json:
        found = {
            "member": member,
            "release": release,
            "calls": replayed.calls,
            "same": difference is None,
            "difference": None if difference is None else msgspec.to_builtins(difference),
            "ending": trace.ending if difference is None else None,
        }
        print(json.dumps(found))
    else:
        took_s = (replayed.now - trace.start.now) / 1000
        _print(console, f"replayed {replayed.calls} calls ({took_s:.3f} s) that {member} recorded with raftq {release}")
        _print(
            console,
            *(
                [f"all outputs are equal to the recorded outputs; {_ENDINGS[trace.ending]}"]
                if difference is None
                else _lines(difference)
            ),
        )
    return 0 if difference is None else 1


def _lines(difference: ReplayDifference) -> list[str]:
    return [
        f"the replay differs from the trace at call {difference.call}, {difference.after_ms / 1000:.3f} s after the "
        "start:",
        f"  {difference.method}{_shortened(difference.arguments)}",
        f"  result in the replay: {_shortened(difference.outcome)}",
    ]


def _shortened(text: str) -> str:
    return text if len(text) <= MAX_ARGUMENT_LENGTH else text[:MAX_ARGUMENT_LENGTH] + "…"


if __name__ == "__main__":
    sys.exit(main())
