"""Tests the arguments and the output of `python -m benchmarks cluster`."""

from collections import Counter
from typing import Self

import pytest

from benchmarks.__main__ import main
from benchmarks.commands import cluster
from benchmarks.resources import idle_pods
from benchmarks.routing.routes import route_figures
from benchmarks.shared.connection_outcomes import RouteOutcome
from benchmarks.shared.figures import figure
from benchmarks.shared.stage import Stage
from tests.support.cluster.cluster_access import CHART, Answer
from tests.support.cluster.raftq_release import Leader


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["etcd"], "unknown benchmark: etcd (choose from install, kill,"),
        (["--rounds", "0"], "at least 1"),
        (["--output", "."], "--output must"),
        (["routes", "--events", "kill,reboot"], "unknown event: reboot (choose from transfer,"),
        (["routes", "--chart", "/nowhere"], "/nowhere is not a folder with a Chart.yaml"),
        (["routes", "kill", "--chart", "/nowhere"], "--chart applies only to the benchmark routes"),
    ],
)
def test_bad_arguments_are_refused_before_any_measurement(
    arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["cluster", *arguments])
    assert message in capsys.readouterr().err


def test_without_a_cluster_the_missing_setting_is_named(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.delenv("KUBECONFIG", raising=False)
    assert main(["cluster"]) == 1
    assert "KUBECONFIG is not set" in capsys.readouterr().err


def test_figure_shows_median_and_worst_of_all_rounds() -> None:
    found = figure("leader killed", "s", "median 0.2", [0.3, 0.1, 0.2])
    assert str(found) == "leader killed: 0.2 s (median of 3, worst 0.3); goal: median 0.2"


def test_times_of_a_route_omit_the_rounds_to_which_they_do_not_apply() -> None:
    moved = RouteOutcome(Counter(), None, 0.0, 0.2, 1.1)
    stayed = RouteOutcome(Counter({"not connected": 50}), 0.1, 2.0, None, None)
    count, *times = route_figures("stall, label", "0", [moved, stayed, moved])
    assert (count.values, count.unit, count.goal) == ([1], "of 3", "0")
    assert [each.values for each in times] == [[2.0], [0.2, 0.2], [1.1, 1.1]]


class IdleRelease:
    """Two agents whose counters grow with the time, which passes only while the benchmark sleeps."""

    members = ("raftq-0", "raftq-1")
    pods = {name: name for name in members}  # noqa: RUF012
    now = 0.0

    def sleep(self, seconds: float) -> None:
        self.now += seconds

    def monotonic(self) -> float:
        return self.now

    def wait_settled(self) -> Leader:
        return Leader("raftq-0", 1)

    def place(self, pod: str) -> str:
        return pod

    @property
    def access(self) -> Self:
        return self

    def ask(self, place: str, method: str, path: str, timeout_s: float) -> Answer:
        lists, cpu_s = self.now // 32, self.now * (0.02 if place == "raftq-0" else 0.01)
        page = f"""# TYPE raftq_api_requests_total counter
raftq_api_requests_total{{code="200",method="GET"}} {lists}
raftq_api_requests_total{{code="200",method="PATCH"}} 3
# TYPE process_cpu_seconds_total counter
process_cpu_seconds_total {cpu_s}
# TYPE process_resident_memory_bytes gauge
process_resident_memory_bytes {50 << 20}
"""
        return Answer(200, page.encode())


def test_idle_agents_are_measured_by_their_own_counters(monkeypatch: pytest.MonkeyPatch) -> None:
    release = IdleRelease()
    monkeypatch.setattr(idle_pods, "time", release)
    stage = Stage(release, None, None, release, 1, 640.0, (), CHART)  # type: ignore[arg-type]
    assert {found.what: found.values for found in cluster.ROWS["idle"](stage)} == {
        "Kubernetes API writes per hour by an idle agent": [0, 0],
        "Kubernetes API reads per hour by an idle agent": [112.5, 112.5],
        "Kubernetes API reads per hour by an idle leader": [112.5],
        "memory usage of an idle agent": [50, 50],
        "CPU usage of an idle leader": [2],
        "CPU usage of an idle follower": [1],
    }
