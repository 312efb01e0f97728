"""The steps that `raftq adopt` prints for a Helm release work on a cluster, with a chart that has no values."""

import json
from pathlib import Path

import pytest

from tests.support import timeouts
from tests.support.cli.printed_steps import HelmUser, read_steps
from tests.support.cluster.adoption_shop import Shop
from tests.support.cluster.cluster_access import CommandFailed
from tests.support.cluster.program_reports import overlaps
from tests.support.waiting import eventually


@pytest.mark.long
def test_program_of_a_helm_chart_never_runs_twice(shopping: Shop, tmp_path: Path) -> None:
    user, workload = HelmUser(tmp_path), shopping.workload("chart")
    user.write_chart(json.dumps(shopping.deployment("chart")))
    upgrade = ("upgrade", "--install", "chart", "./chart", "--namespace", shopping.namespace)
    user.render(*upgrade)
    workload.wait_running()
    place = f"{shopping.namespace}/chart"
    advised = shopping.raftq("adopt", place, "--trial", "3")
    assert advised.returncode == 1, advised.stderr
    stop, wrap = read_steps(advised.stdout)

    user.prepare(stop)
    user.save_patch(stop)
    user.render(*upgrade)
    workload.kubectl("wait", "--for=delete", "pod", "--selector", "app=chart", f"--timeout={timeouts.CONDITION_S:g}s")
    user.save_patch(wrap)
    user.render(*upgrade)
    eventually(lambda: workload.wait_running().term, "the program with a fencing token")
    workload.wait_ready()
    cleaned = shopping.raftq("adopt", place, "--yes", "--json")
    assert cleaned.returncode == 0, cleaned.stdout + cleaned.stderr
    assert len(json.loads(cleaned.stdout)["deleted"]) == 1
    with pytest.raises(CommandFailed):
        workload.kubectl("rollout", "undo", "deployment/chart")

    read_spec = ("get", "deployment/chart", "--output=jsonpath={.spec}")
    adopted = workload.kubectl(*read_spec)
    user.render(*upgrade)
    assert workload.kubectl(*read_spec) == adopted, "a later upgrade keeps the wrapper"
    assert overlaps(shopping.reports.of("chart")) == []
