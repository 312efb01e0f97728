"""Evaluates queries and alerts on recorded series, with Prometheus' `promtool`."""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support import processes

RELEASE_LABELS = 'namespace="raftq",cluster="raftq"'


def promtool(*words: str | Path) -> None:
    done = processes.run(["promtool", *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def _in_release(series: str) -> str:
    """Add the labels that the PodMonitor sets. A proxy has the label `proxy_cluster` instead of `cluster`."""
    labels = 'namespace="raftq"' if "proxy_cluster=" in series else RELEASE_LABELS
    return series.replace("{", f"{{{labels},", 1)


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
    the Helm release are added to each series.
    """
    inputs = [{"series": _in_release(name), "values": each} for name, each in series.items()]
    samples = [{"labels": f"{{{labels}}}", "value": value} for labels, value in expected.items()]
    check = {"eval_time": at, "expr": query, "exp_samples": samples}
    test = {"interval": "15s", "input_series": inputs, "promql_expr_test": [check]}
    rule_file, test_file = folder / "rules.json", folder / "test.json"
    rule_file.write_text(json.dumps({"groups": [{"name": "raftq", "rules": rules}]}))
    test_file.write_text(json.dumps({"rule_files": [str(rule_file)], "evaluation_interval": "15s", "tests": [test]}))
    promtool("test", "rules", test_file)
