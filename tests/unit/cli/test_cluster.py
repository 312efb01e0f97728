import json

from raftq_k8s.cli.cluster import _describe_mismatch
from raftq_k8s.client import AgentStatus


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
