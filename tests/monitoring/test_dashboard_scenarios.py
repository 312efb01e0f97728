"""Tests of what the dashboards show in particular situations. promtool evaluates the queries on synthetic series."""

from itertools import combinations
from pathlib import Path

import pytest

from tests.support.deploy.dashboard_files import DASHBOARDS, panel, panels, state_names, target, with_variables
from tests.support.deploy.promtool import RELEASE_LABELS, check_query
from tests.support.prerequisites import PROMETHEUS

pytestmark = PROMETHEUS.mark

SCRAPES = 40
"""Each situation lasts ten minutes, after which the queries are evaluated."""
COLLAPSED_ROWS = [each for each in DASHBOARDS["overview"]["panels"] if each.get("collapsed")]


def values(value: float, first: int = 0, last: int = SCRAPES) -> str:
    """Return a series that has `value` from the scrape `first` to the scrape `last`."""
    return " ".join(["_"] * first + [str(value)] * (last - first + 1) + ["stale"])


def agent(ordinal: int, role: str, *, first=0, last=SCRAPES, term=7, members=3, ready=1, **others) -> dict[str, str]:
    """Return the series of one process. `others` has the values of further metrics without labels."""
    labels = f'pod="raftq-{ordinal}",instance="{ordinal}-{first}"'
    plain = {"raftq_is_leader": int(role == "leader"), "raftq_term": term, "raftq_pod_ready": ready, **others}
    series = {f"{name}{{{labels}}}": value for name, value in plain.items()}
    for each in ("leader", "candidate", "follower"):
        series[f'raftq_role{{{labels},role="{each}"}}'] = int(each == role)
    for each in range(members):
        series[f'raftq_member_info{{{labels},member="raftq-{each}"}}'] = 1
    return {name: values(value, first, last) for name, value in series.items()}


def cluster(*roles: str, **options) -> dict[str, str]:
    return {name: each for ordinal, role in enumerate(roles) for name, each in agent(ordinal, role, **options).items()}


@pytest.fixture
def shows(tmp_path: Path):
    def check(series, query, expected, at="10m"):
        filled = with_variables(query["expr"], time_range="10m", interval="15s", rate_interval="1m")
        check_query(tmp_path, series, filled, at, expected)

    return check


def as_values(states: dict[str, str], shown_in, column=None) -> dict[str, int]:
    """Replace the texts that a panel shows by the values that it maps to them."""
    by_text = {text: value for value, text in state_names(shown_in, column).items()}
    return {labels: by_text[text] for labels, text in states.items()}


def by_pod(*shown):
    return {f'pod="raftq-{ordinal}"': each for ordinal, each in enumerate(shown)}


THREE = ("leader", "follower", "follower")
FIVE_MEMBERS = cluster(*THREE, "follower", "follower", last=9, members=5)
ROLES = {
    "scale-down from 5 to 3": (FIVE_MEMBERS | cluster(*THREE, first=10), THREE),
    "crash after a scale-down": (
        FIVE_MEMBERS | cluster("leader", "follower", first=10) | agent(2, "follower", first=10, last=20),
        ("leader", "follower", "down"),
    ),
    "member that was never scraped": (cluster("leader", "follower"), ("leader", "follower", "down")),
    "follower that has missed a scale-down": (cluster("leader", "follower") | agent(2, "follower", members=5), THREE),
    "candidate without a quorum": (cluster("candidate"), ("candidate", "down", "down")),
    "all pods gone after a scale-down": (FIVE_MEMBERS | cluster(*THREE, first=10, last=20), ("down",) * 3),
}


@pytest.mark.parametrize("situation", ROLES)
@pytest.mark.parametrize(("title", "column"), [("Pods", "Role"), ("Roles over time", None)])
def test_each_current_member_is_shown_with_its_role(shows, situation, title, column):
    series, roles = ROLES[situation]
    shows(series, target(panel(title), column), as_values(by_pod(*roles), panel(title), column))


def test_removed_members_keep_their_history(shows):
    timeline, (series, _) = panel("Roles over time"), ROLES["scale-down from 5 to 3"]
    shows(series, target(timeline), as_values(by_pod(*THREE, "follower", "follower"), timeline), at="2m")


UNREADY_LEADER = cluster(*THREE, raftq_leader_endpoints=1) | agent(
    0, "leader", ready=0, raftq_leader_endpoints=0, raftq_application_healthy=0, raftq_tolerable_failures=1
)


@pytest.mark.parametrize(
    ("column", "shown"), [("Readiness", ("not ready", "ready", "ready")), ("Health check", ("failing",))]
)
def test_unready_leader_is_shown_in_the_table(shows, column, shown):
    shows(UNREADY_LEADER, target(panel("Pods"), column), as_values(by_pod(*shown), panel("Pods"), column))


def test_leader_endpoints_are_those_that_the_leader_sees(shows):
    outdated_follower = agent(1, "follower", raftq_leader_endpoints=0)
    shows(UNREADY_LEADER, target(panel("Leader endpoints")), {"": 0})
    shows(cluster(*THREE, raftq_leader_endpoints=1) | outdated_follower, target(panel("Leader endpoints")), {"": 1})


@pytest.mark.parametrize(
    ("series", "state"),
    [
        (cluster("leader", raftq_leader_endpoints=1, raftq_tolerable_failures=1), "healthy"),
        (cluster("leader", raftq_tolerable_failures=0), "no failure tolerance"),
        (UNREADY_LEADER, "no leader endpoint"),
        (agent(0, "leader") | agent(1, "follower", raftq_leader_endpoints=0), "no leader endpoint"),
        (cluster("candidate", raftq_leader_endpoints=0), "no leader"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_fleet_shows_the_state_of_a_release(shows, series, state):
    timeline = panel("Releases over time", "fleet")
    shows(series, target(timeline), as_values({RELEASE_LABELS: state}, timeline))


def test_leader_is_the_one_with_the_highest_term(shows):
    shows(agent(0, "leader", term=7) | agent(1, "leader", term=8), target(panel("Leader")), {'pod="raftq-1"': 8})


def test_missing_leader_is_shown(shows):
    shows(cluster("candidate"), target(panel("Leader")), {'pod="no leader"': 0})


def test_leader_changes_are_counted_across_replaced_pods_and_failed_elections(shows):
    series = agent(0, "leader", last=9) | agent(1, "leader", first=10, last=19, term=8)
    series |= agent(2, "candidate", first=20, last=24, term=9) | agent(0, "leader", first=25, term=11)
    shows(series, target(panel("Leader changes")), {RELEASE_LABELS: 2})


@pytest.mark.parametrize(("next_leader_at", "changes"), [(10, 1), (11, 2)])
def test_leader_is_counted_only_if_it_has_the_highest_term_at_one_step(shows, next_leader_at, changes):
    """The pods are scraped at different times, so the next leader can appear while the last sample is still current."""
    series = agent(0, "leader", last=9) | agent(1, "leader", first=10, last=10, term=8)
    series |= agent(2, "leader", first=next_leader_at, term=9)
    shows(series, target(panel("Leader changes")), {RELEASE_LABELS: changes})


@pytest.mark.parametrize(
    ("title", "label", "metrics", "states"),
    [
        ("Singletons", "election", ("held", "waiting"), ("running with standby", "no standby", "not running")),
        (
            "Leader Services",
            "leader_service",
            ("led", "spares"),
            ("healthy with standby", "no standby", "no healthy pod"),
        ),
    ],
)
def test_table_has_one_row_for_each_workload_with_its_active_pod(shows, title, label, metrics, states):
    series = {
        f'raftq_{label}_{metric}{{pod="raftq-0",{label}="{name}"}}': values(value)
        for name, counts in {"a": (1, 2), "b": (1, 0), "c": (0, 0)}.items()
        for metric, value in zip(metrics, counts, strict=True)
    }
    for reporter, name in (("raftq-0", "a"), ("raftq-0", "b"), ("former-leader", "a")):
        series[f'raftq_{label}_active_info{{pod="{reporter}",{label}="{name}",active_pod="{name}-1"}}'] = values(1)
    rows = (f'{label}="a",active_pod="a-1"', f'{label}="b",active_pod="b-1"', f'{label}="c"')
    shows(series, target(panel(title)), as_values(dict(zip(rows, states, strict=True)), panel(title), "State"))


@pytest.mark.parametrize(
    "shown_in", [each for row in COLLAPSED_ROWS for each in row["panels"]], ids=lambda p: p["title"]
)
def test_panel_of_an_unused_feature_has_no_series_and_a_text_instead(shows, shown_in):
    no_writes = {f'raftq_commit_seconds_bucket{{pod="raftq-0",le="{le}"}}': values(0) for le in ("1", "+Inf")}
    assert shown_in["fieldConfig"]["defaults"]["noValue"]
    for query in shown_in["targets"]:
        shows(cluster(*THREE) | no_writes, query, {})


def test_optional_features_are_in_collapsed_rows_whose_panels_do_not_overlap():
    assert [row["title"] for row in COLLAPSED_ROWS] == [
        *("Singletons", "Leader Services", "Lease releases", "Replicated data")
    ]
    for row in COLLAPSED_ROWS:
        assert row["panels"]
        for a, b in combinations([each["gridPos"] for each in (row, *row["panels"])], 2):
            assert any(a[at] + a[size] <= b[at] for at, size in (("x", "w"), ("y", "h")))


@pytest.mark.parametrize("dashboard", DASHBOARDS)
def test_panels_have_unique_ids_and_definitions(dashboard):
    ids = [each["id"] for each in panels(dashboard)]
    assert len(set(ids)) == len(ids)
    assert [each["title"] for each in panels(dashboard) if "?" in each["description"]] == []
