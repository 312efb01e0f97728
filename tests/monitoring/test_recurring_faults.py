"""Tests that the alerts tell a fault that comes and goes from routine maintenance.

Each situation is a list of outages, from which `record` derives the series of all agents. Times are in seconds.
"""

from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Literal, NamedTuple

import pytest

from tests.support.deploy.prometheus_server import rule_groups
from tests.support.deploy.promtool import check_queries
from tests.support.prerequisites import PROMETHEUS

pytestmark = PROMETHEUS.mark

DOWN = "RaftqMemberDown"
STANDBY = "RaftqNoReadyStandby"
CHANGES = "RaftqFrequentLeaderChanges"
TOLERANCE = "RaftqNoFaultTolerance"
RULES = [rule for rule in rule_groups()[0]["rules"] if rule["alert"] in (DOWN, STANDBY, CHANGES, TOLERANCE)]
START = 300
END = 3600
SCRAPE = 15

Part = Literal["agent", "application", "pod"]


class Outage(NamedTuple):
    part: Part
    """A pod returns with another address, and therefore with new series."""
    member: int
    start: int
    end: int


def crash_loop(part: Part, member: int, *, up: int, down: int = 300, start: int = START) -> list[Outage]:
    return [Outage(part, member, at, at + down) for at in range(start, END, up + down)]


def in_turn(count: int, *, down: int, pause: int, size: int = 3) -> list[Outage]:
    """Replace `count` pods one after the other, in the order of a rollout."""
    starts = (START + number * (down + pause) for number in range(count))
    return [Outage("pod", -number % size, at, at + down) for number, at in enumerate(starts, start=1)]


def record(outages: Sequence[Outage], size: int) -> dict[str, str]:
    """Return the series of a cluster in which member 0 leads first, and a leader hands over before it goes down."""
    series: dict[str, dict[int, int]] = defaultdict(dict)
    leader = 0
    handovers: list[int] = []
    for now in range(0, END + 1, SCRAPE):
        failed = {each.member: each.part for each in outages if each.start <= now < each.end}
        running = [member for member in range(size) if failed.get(member) not in ("agent", "pod")]
        if leader not in running:
            leader = (leader + 1) % size
            handovers.append(now)
        for member in running:
            returns = (each.end for each in outages if (each.part, each.member) == ("pod", member))
            created = max((at for at in returns if at <= now), default=0)
            values = {
                "raftq_is_leader{": int(member == leader),
                "raftq_pod_ready{": int(member not in failed),
                "raftq_api_last_success_timestamp_seconds{": now,
                "raftq_leader_changes_total{": 1 + sum(at > created for at in handovers),
                'raftq_members{kind="voter",': size,
                'raftq_members{kind="connected",': len(running) - 1,
            }
            if member == leader:
                values["raftq_tolerable_failures{"] = len(running) - size // 2 - 1
            for term, at in list(enumerate(handovers))[-3:]:
                if at > created:
                    values[f'raftq_leader_change_timestamp_seconds{{term="{term}",reason="transfer",'] = at
            for name, value in values.items():
                series[f'{name}pod="{member}",instance="{member}.{created}"}}'][now] = value
    return {
        name: " ".join(
            str(samples.get(now, "stale" if now - SCRAPE in samples else "_")) for now in range(0, END + 1, SCRAPE)
        )
        for name, samples in series.items()
    }


def check(folder: Path, outages: Sequence[Outage], size: int = 3, *, ever: Sequence[str], still: Sequence[str]) -> None:
    """Assert which alerts have fired at any time, and which of them throughout the last 10 minutes."""
    firing = 'ALERTS{alertstate="firing"}'
    queries = {f"count_over_time({firing}[1h])": ever, f"count_over_time({firing}[10m]) >= 20": still, firing: still}
    expected = {
        f"group by (alertname) ({query})": {f'alertname="{alert}"': 1 for alert in alerts}
        for query, alerts in queries.items()
    }
    check_queries(folder, record(outages, size), expected, f"{END}s", RULES, every="30s")


@pytest.mark.parametrize(("size", "up", "down"), [(3, 30, 300), (5, 30, 300), (3, 480, 300), (3, 30, 60)])
def test_crash_loop_of_a_followers_agent_fires(tmp_path: Path, size: int, up: int, down: int) -> None:
    check(tmp_path, crash_loop("agent", 2, up=up, down=down), size, ever=[DOWN], still=[DOWN])


@pytest.mark.parametrize(("up", "shift"), [(30, 0), (30, 165), (300, 300)])
def test_crash_loop_of_the_standbys_applications_fires(tmp_path: Path, up: int, shift: int) -> None:
    outages = crash_loop("application", 1, up=up) + crash_loop("application", 2, up=up, start=START + shift)
    check(tmp_path, outages, ever=[STANDBY], still=[STANDBY])


@pytest.mark.parametrize("down", [15, 30])
def test_endless_rollouts_fire(tmp_path: Path, down: int) -> None:
    check(tmp_path, in_turn(120, down=down, pause=30), ever=[CHANGES], still=[CHANGES])


HARMLESS = {
    "a rollout": (in_turn(3, down=30, pause=15), 3),
    "five rollouts": (in_turn(15, down=30, pause=30), 3),
    "a single restart": ([Outage("agent", 2, START, START + 60)], 3),
    "three drains without a pause": (in_turn(3, down=180, pause=0), 3),
    "three drains with short pauses": (in_turn(3, down=180, pause=60), 3),
    "three drains with long pauses": (in_turn(3, down=180, pause=420), 3),
    "five drains": (in_turn(5, down=180, pause=60, size=5), 5),
    "a crash loop beside a Ready standby": (crash_loop("application", 2, up=30), 3),
}


@pytest.mark.parametrize(("outages", "size"), HARMLESS.values(), ids=list(HARMLESS))
def test_harmless_outages_fire_nothing(tmp_path: Path, outages: list[Outage], size: int) -> None:
    check(tmp_path, outages, size, ever=[], still=[])


def test_alerts_end_with_a_single_long_outage(tmp_path: Path) -> None:
    outages = [Outage("application", 1, 1800, END - 60), Outage("agent", 2, 1800, END - 60)]
    check(tmp_path, outages, ever=[DOWN, STANDBY, TOLERANCE], still=[])


@pytest.mark.parametrize(("alert", "part", "members"), [(DOWN, "agent", [2]), (STANDBY, "application", [1, 2])])
def test_alert_ends_ten_minutes_after_a_crash_loop(tmp_path: Path, alert: str, part: Part, members: list[int]) -> None:
    outages = [each for member in members for each in crash_loop(part, member, up=30) if each.end < END - 600]
    check(tmp_path, outages, ever=[alert], still=[])
