"""Evaluates queries and alerts on recorded series, with Prometheus' `promtool`."""

import json
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support import processes

RELEASE_LABELS = 'namespace="raftq",cluster="raftq"'
"""The labels that every scrape configuration sets. A user's own configuration may set no others."""


def promtool(*words: str | Path) -> None:
    environment = os.environ | {"GOGC": "800", "GOMAXPROCS": "1"}  # garbage collection would take much of the time
    done = processes.run(["promtool", *words], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def with_labels(series: Mapping[str, str], labels: str = RELEASE_LABELS) -> dict[str, str]:
    """Add the target's labels to each series that has no namespace yet. A proxy gets only the namespace."""

    def labelled(name: str) -> str:
        if re.search(r"\bnamespace=", name):
            return name
        return name.replace("{", '{namespace="raftq",' if "proxy_cluster=" in name else f"{{{labels},", 1)

    return {labelled(name): values for name, values in series.items()}


def check_query(
    folder: Path,
    series: Mapping[str, str],
    query: str,
    at: str,
    expected: Mapping[str, float],
    rules: Sequence[Mapping[str, Any]] = (),
) -> None:
    """Assert that `query` returns exactly `expected` at the time `at`. Its keys are labels, such as `pod="a"`.

    `series` has a value every 15 s from time 0, in promtool's notation: `0x3 5+1x2` is 0 0 0 0 5 6 7. The labels of
    the Helm release are added to each series that has no namespace.
    """
    check_situations(folder, {"": (series, expected)}, query, at, rules)


def check_situations(
    folder: Path,
    situations: Mapping[str, tuple[Mapping[str, str], Mapping[str, float]]],
    query: str,
    at: str,
    rules: Sequence[Mapping[str, Any]] = (),
    every: str = "15s",
) -> None:
    """Run `check_query` for several named pairs of series and expected result, in one process.

    `every` is the interval at which the rules are evaluated.
    """
    # promtool prints the query of a failed test, so the comment names the situation.
    tests = [_test(series, {f"{query} # {name}": expected}, at) for name, (series, expected) in situations.items()]
    _run(folder, tests, rules, every)


def check_queries(
    folder: Path,
    series: Mapping[str, str],
    expected: Mapping[str, Mapping[str, float]],
    at: str,
    rules: Sequence[Mapping[str, Any]] = (),
    every: str = "15s",
) -> None:
    """Run `check_query` for several queries of the same series, in one process. `expected` has each query's result."""
    _run(folder, [_test(series, expected, at)], rules, every)


def _test(series: Mapping[str, str], expected: Mapping[str, Mapping[str, float]], at: str) -> dict[str, Any]:
    inputs = [{"series": name, "values": each} for name, each in with_labels(series).items()]
    checks = []
    for query, result in expected.items():
        samples = [{"labels": f"{{{labels}}}", "value": value} for labels, value in result.items()]
        checks.append({"eval_time": at, "expr": query, "exp_samples": samples})
    return {"interval": "15s", "input_series": inputs, "promql_expr_test": checks}


def _run(folder: Path, tests: Sequence[object], rules: Sequence[Mapping[str, Any]], every: str) -> None:
    rule_file, test_file = folder / "rules.json", folder / "test.json"
    rule_file.write_text(json.dumps({"groups": [{"name": "raftq", "rules": rules}]}))
    test_file.write_text(json.dumps({"rule_files": [str(rule_file)], "evaluation_interval": every, "tests": tests}))
    promtool("test", "rules", test_file)
