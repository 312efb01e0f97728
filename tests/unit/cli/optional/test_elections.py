"""`raftq elections` shows where singletons run, and any problems with them."""

import io
import re
import time
from copy import replace
from unittest.mock import AsyncMock, Mock

import pytest
from rich.console import Console

from raftq_k8s.cli.optional.elections import _essentials, draw
from raftq_k8s.client import Client
from raftq_k8s.status.elections import ElectionList, ElectionStatus
from raftq_k8s.util.timestamp import rfc3339

JOBS = ElectionStatus(
    namespace="shop",
    name="jobs",
    holder="jobs-7d9c5b6f4-x2x7k",
    runs=True,
    token=12_582_912,
    since=rfc3339(time.time() - 3 * 86_400 - 2.5 * 3_600),
    waiting=("jobs-7d9c5b6f4-8k2lp",),
    stops_within_ms=10_000,
    problem=None,
)
NOWHERE = replace(
    JOBS, name="mail", holder=None, runs=False, token=None, since=None, problem="no program runs: see above"
)


def picture(*elections, width=100):
    console = Console(file=io.StringIO(), width=width)
    console.print(draw(ElectionList(elections)))
    return "\n".join(line.rstrip() for line in console.file.getvalue().splitlines())


def test_table_shows_who_runs_and_who_waits(snapshot):
    snapshot(picture(JOBS, replace(JOBS, name="bot", namespace="", waiting=())))


def test_pod_with_several_standbys_is_listed_once_with_their_number():
    waiting = ("web-c", "web-b", "web-c", "web-d", "web-b", "web-c", "web-a", "web-a")
    assert "  web-c (3), web-b (2), web-d  " in picture(replace(JOBS, holder="web-a", waiting=waiting))


def test_standbys_in_the_pod_of_the_holder_are_marked_unless_it_is_a_machine(snapshot):
    alone = replace(JOBS, holder="web-a", waiting=("web-a",) * 3)
    snapshot(picture(alone, replace(alone, namespace="")))


def test_watch_prints_again_when_the_last_standby_in_another_pod_leaves():
    def compared(*waiting):
        return _essentials(ElectionList((replace(JOBS, holder="web-a", waiting=waiting),)))

    assert compared("web-b", "web-b", "web-a") == compared("web-b", "web-a") != compared("web-a")


def test_holder_whose_lease_has_expired_is_not_shown_as_running():
    assert re.search("shop/jobs +not running +- ", picture(replace(JOBS, runs=False)))


def test_pod_that_is_silent_is_shown_as_such():
    assert re.search(f"{JOBS.holder}.* 6 s", picture(replace(JOBS, silent_ms=6000.0)))
    assert picture(replace(JOBS, silent_ms=900.0)) == picture(JOBS)


def test_problem_stands_below_the_table(snapshot):
    assert picture(NOWHERE).endswith(f"\n ✗ shop/mail: {NOWHERE.problem}\n")
    snapshot(picture(NOWHERE))


def test_empty_list_says_how_to_begin():
    assert "raftq run --election NAME -- COMMAND" in picture()


def test_earlier_wrappers_stand_below_the_table():
    assert "jobs-a, jobs-b" in picture(replace(JOBS, earlier_wrappers=("jobs-b", "jobs-a")))


def test_release_asks_only_about_the_election_in_the_given_namespace(raftq, monkeypatch):
    found = ElectionList((JOBS, replace(JOBS, namespace="other")))
    monkeypatch.setattr(Client, "elections", AsyncMock(return_value=found))
    monkeypatch.setattr("raftq_k8s.cli.optional.elections.confirm", refuse := Mock(return_value=1))
    raftq("elections", "release", "jobs", "--namespace", "shop")
    (fact,) = refuse.call_args.args[0]
    assert fact.startswith("shop/jobs:")


def test_qualified_name_selects_the_election_to_move(raftq, monkeypatch):
    monkeypatch.setattr(Client, "move_election", move := AsyncMock(return_value="jobs-b"))
    assert raftq("elections", "move", "shop/jobs")[0] == 0
    move.assert_awaited_once_with("jobs", None, namespace="shop")


@pytest.mark.parametrize(
    ("namespace", "new_holder", "warns"),
    [("shop", JOBS.holder, True), ("shop", "jobs-b", False), ("", JOBS.holder, False)],
    ids=["same pod", "other pod", "same machine"],
)
def test_move_warns_if_the_singleton_stays_in_its_pod(raftq, monkeypatch, namespace, new_holder, warns):
    found = ElectionList((replace(JOBS, namespace="other", holder="jobs-b"), replace(JOBS, namespace=namespace)))
    monkeypatch.setattr(Client, "elections", AsyncMock(return_value=found))
    monkeypatch.setattr(Client, "move_election", AsyncMock(return_value=new_holder))
    code, out, error = raftq("elections", "move", "jobs", "--namespace", namespace)
    assert (code, new_holder in out, bool(error)) == (0, True, warns)


def test_ambiguous_release_is_refused_with_its_spellings_before_the_question(raftq, monkeypatch):
    found = ElectionList((JOBS, replace(JOBS, namespace="")))
    monkeypatch.setattr(Client, "elections", AsyncMock(return_value=found))
    code, _, error = raftq("elections", "release", "jobs")
    assert (code, "jobs --namespace '' or shop/jobs" in error) == (1, True)
