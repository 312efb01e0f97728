"""Compares the benchmark results of this checkout with those of another checkout.

The two checkouts run alternately, so that other load on the machine affects both equally. Each checkout runs its own
code, with its own `.venv` if it has one. The comparison uses the best result of each checkout.
"""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

COMPARED = ("puts", "gets", "failover", "idle")


class ComparisonFailed(Exception):
    """A checkout could not be measured."""


class Figure(NamedTuple):
    name: str
    value: float
    higher_is_better: bool


class Comparison(msgspec.Struct):
    figure: str
    here: float
    there: float
    ratio: float
    """`here` relative to `there`."""


def compare(there: Path, names: Sequence[str], turns: int, arguments: Sequence[str]) -> list[Comparison]:
    """`arguments` are passed to `python -m benchmarks` in both checkouts. Raises `ComparisonFailed`."""
    here = Path(__file__).resolve().parents[2]
    figures: dict[Path, list[Figure]] = {here: [], there: []}
    for turn in range(turns):
        for name in names:
            for checkout in (there, here) if turn % 2 else (here, there):
                print(
                    f"turn {turn + 1}/{turns}: running the benchmark {name} in {checkout}", file=sys.stderr, flush=True
                )
                figures[checkout] += measured(name, _run(checkout, [name, *arguments]))
    return compared(figures[here], figures[there])


def _run(checkout: Path, arguments: Sequence[str]) -> Any:
    python = checkout / ".venv/bin/python"
    path = os.pathsep.join([str(checkout / "src"), str(checkout), os.environ.get("PYTHONPATH", "")])
    done = subprocess.run(
        [str(python) if python.exists() else sys.executable, "-m", "benchmarks", "--json", *arguments],
        cwd=checkout,
        env={**os.environ, "PYTHONPATH": path},
        stdout=subprocess.PIPE,
        check=False,
    )
    if done.returncode:
        raise ComparisonFailed(f"the benchmarks in {checkout} exited with code {done.returncode}")
    return json.loads(done.stdout)


def measured(name: str, output: dict[str, Any]) -> list[Figure]:
    """The figures in the JSON output of one measurement."""
    found = output[name]
    match name:
        case "puts" | "gets":
            return [
                Figure(f"{name} per second, {row['clients']} clients", row["per_second"], higher_is_better=True)
                for row in found
                if row["server"] == "raftq"
            ]
        case "failover":
            row = found[0] if isinstance(found, list) else found  # earlier checkouts measure only one workload
            return [Figure("failover median, s", row["median_s"], higher_is_better=False)]
        case _:
            worst = max(row["rss_mib"] for row in found if row["profile"] == "fast")
            return [Figure("idle agent, MiB", worst, higher_is_better=False)]


def compared(here: Iterable[Figure], there: Iterable[Figure]) -> list[Comparison]:
    ours, theirs = _best(here), _best(there)
    return [
        Comparison(name, ours[name], theirs[name], round(ours[name] / theirs[name], 2))
        for name in ours
        if name in theirs
    ]


def _best(figures: Iterable[Figure]) -> dict[str, float]:
    best: dict[str, float] = {}
    for figure in figures:
        better: Callable[..., float] = max if figure.higher_is_better else min
        best[figure.name] = better(figure.value, best.get(figure.name, figure.value))
    return best
