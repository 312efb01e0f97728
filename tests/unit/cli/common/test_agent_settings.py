"""`raftq transfer` warns only if a preference may undo the transfer."""

from unittest.mock import AsyncMock

import pytest

from raftq_k8s.cli import cluster
from raftq_k8s.cli.common.agent_settings import describe_rival_preference, fetch_settings
from raftq_k8s.client import Client
from tests.support.api.scripted_server import Reply, ScriptedServer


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
    monkeypatch.setattr(cluster, "fetch_settings", AsyncMock(return_value={"leader_priority": "7=-1"}))
    try:
        assert raftq("pause" if is_paused else "resume")[0] == 0
        code, _, error = raftq("transfer")
    finally:
        raftq("resume")
    assert (code, "leader_priority" in error) == (0, not is_paused)


@pytest.mark.parametrize(("status", "settings"), [(401, None), (403, None), (500, {})])
async def test_refusal_is_told_from_other_failures(status, settings):
    async with ScriptedServer(Reply(status)) as server, Client(server.url) as client:
        assert await fetch_settings(client, server.url) == settings
