"""`raftq transfer` warns only if a preference may undo the transfer."""

import pytest

from raftq_k8s.cli.common.agent_settings import find_rival_preference


@pytest.mark.parametrize(
    ("priority", "zone", "rival"),
    [
        ("", "", None),
        ("1=5,0=5", "", None),
        ("1=5", "a", None),
        ("0=5", "a", "leader_priority"),
        ("1=-1", "", "leader_priority"),
        ("", "a", "leader_zone"),
    ],
)
def test_setting_is_named_if_another_member_may_rank_higher(priority, zone, rival):
    assert find_rival_preference("raftq-1", {"leader_priority": priority, "leader_zone": zone}) == rival
