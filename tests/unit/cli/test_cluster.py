import json
from unittest.mock import AsyncMock

import pytest

from raftq_k8s.cli.cluster import _describe_mismatch, describe_rival_preference
from raftq_k8s.client import AgentStatus, Client


def test_members_and_status(raftq):
    printed = json.loads(raftq("members", "list", "--json")[1])
    assert [(member["name"], member["kind"]) for member in printed["members"]] == [("a-0", "voter")]
    assert "a-0" in raftq("members", "list")[1]
    code, out, _ = raftq("status", "--json")
    assert (code, json.loads(out)["leader"]) == (0, "a-0")
    plain = raftq("status")[1]
    assert "● a-0" in plain
    assert all(line == line.rstrip() and "\x1b" not in line for line in plain.splitlines())


def test_rejected_command_is_exit_code_1(raftq):
    for command in (["transfer"], ["transfer", "b-1"], ["members", "remove", "b-1"], ["members", "promote", "b-1"]):
        code, out, err = raftq(*command)
        assert (code, out, len(err.splitlines())) == (1, "", 1)


def test_pause_is_shown_until_resume(raftq):
    assert raftq("pause", "new disks")[0] == 0
    assert "new disks" in raftq("status")[1]
    assert raftq("resume", "--json") == (0, '{"paused": null}\n', "")
    assert "new disks" not in raftq("status")[1]


def test_recovery_of_another_cluster_names_the_reported_id(raftq):
    reported = json.loads(raftq("status", "--json")[1])["cluster"]
    code, _, err = raftq("recover", "another", "--yes")
    assert code == 1
    assert f"a-0 reports the cluster ID {reported}" in err


def test_agent_without_a_name_does_not_blame_the_cluster_id():
    assert "pods/portforward" in _describe_mismatch(AgentStatus(""))


@pytest.mark.parametrize(
    ("priority", "zone", "rival"),
    [
        ("", "", None),
        ("1=5,0=5", "", None),
        ("1=5", "a", None),
        ("1=5,7=9", "", None),
        ("0=-1,2=-1", "a", None),
        ("0=5", "a", "leader_priority"),
        ("1=-1", "", "leader_priority"),
        ("", "a", "leader_zone"),
    ],
)
def test_setting_is_named_if_another_member_may_rank_higher(priority, zone, rival):
    settings = {"leader_priority": priority, "leader_zone": zone}
    reason = describe_rival_preference("raftq-1", ["raftq-0", "raftq-1", "raftq-2"], settings)
    assert rival in reason if rival else reason is None


@pytest.mark.parametrize("is_paused", [False, True])
def test_transfer_does_not_warn_while_the_cluster_is_paused(raftq, monkeypatch, is_paused):
    monkeypatch.setattr(Client, "transfer_leadership", AsyncMock(return_value="raftq-7"))
    monkeypatch.setattr("raftq_k8s.cli.cluster.fetch_settings", AsyncMock(return_value={"leader_priority": "7=-1"}))
    try:
        assert raftq("pause" if is_paused else "resume")[0] == 0
        code, _, error = raftq("transfer")
    finally:
        raftq("resume")
    assert (code, "leader_priority" in error) == (0, not is_paused)
