"""When a member leads for sure, and when it serves as the leader."""

from copy import replace
from types import SimpleNamespace

import pytest

from raftq_k8s.node.errors import NotStarted
from raftq_k8s.node.serving_role import Leading, NotLeading, leads_for_sure, serving_role, watch_serving_role
from raftq_k8s.node.status import UNSTARTED
from raftq_k8s.raft.output import LeadershipState

LEADS = replace(UNSTARTED, cluster="c", voters=("a", "b"), established=True, quorum_left_ms=900.0)


def role(status, promoted_in=7):
    node = SimpleNamespace(
        status=lambda: status,
        leadership=lambda: LeadershipState("leader", 7, "a", established=status.established),
        failovers=lambda: [SimpleNamespace(term=term, to=leader) for term, leader in ((5, "c"), (6, "b"), (4, "c"))],
    )
    return serving_role(node, SimpleNamespace(promoted_in=lambda: promoted_in))


def test_leader_serves_when_its_application_is_promoted():
    assert role(LEADS) == Leading(7, "c", ("a", "b"), predecessor="b")
    assert role(LEADS, promoted_in=None) == role(LEADS, promoted_in=6) == NotLeading()


@pytest.mark.parametrize("doubt", [{"established": False}, {"quorum_left_ms": 0.0}], ids=str)
def test_leader_that_may_have_been_replaced_does_not_lead_for_sure(doubt):
    status = replace(LEADS, **doubt)
    assert not leads_for_sure(status)
    assert role(status) == NotLeading()


async def test_end_of_the_node_is_a_change():
    async def next_leadership(seen):
        raise NotStarted("this node was stopped")

    changes = []
    node = SimpleNamespace(leadership=lambda: None, next_leadership=next_leadership)
    await watch_serving_role(node, None, lambda: changes.append("changed"))
    assert len(changes) == 2
