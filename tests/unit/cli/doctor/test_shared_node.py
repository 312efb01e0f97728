"""`raftq doctor` names a node whose loss would cost the quorum, and warns if the pods could move."""

import pytest

from raftq_k8s.cli.doctor.shared_node import check_spread, find_usable_nodes
from tests.support.cli.cluster_views import cluster

TAINT = {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}


@pytest.mark.parametrize(
    ("placement", "usable", "states"),
    [
        ("abc", "abc", []),
        ("aabbc", "abc", []),
        ("a", "abc", []),
        ("aa", "abc", []),
        ("aaa", "a", ["ok"]),
        ("aab", "ab", ["ok"]),
        ("aab", "", ["ok"]),
        ("aabc", "abc", ["ok"]),
        ("aab", "abc", ["warning"]),
        ("aabb", "abcd", ["warning", "warning"]),
        ("aaabb", "abc", ["warning"]),
        ("aaabc", "", ["warning"]),
    ],
)
def test_crowded_node_is_a_warning_only_if_a_safe_placement_exists(placement, usable, states):
    seen = cluster(len(placement), {number: {"node": node} for number, node in enumerate(placement)})
    assert [each.state.value for each in check_spread(seen, set(usable))] == states


@pytest.mark.parametrize("other", [{"kind": "learner"}, {"role": "away"}, {"node": None}])
def test_only_connected_voters_with_a_known_node_count(other):
    assert check_spread(cluster(by_member={0: {"node": "a"}, 1: {"node": "a"} | other}), set("abc")) == []


def node(name, ready="True", **spec):
    status = {"conditions": [{"type": "Ready", "status": ready}]}
    return {"metadata": {"name": name, "labels": {"pool": name}}, "spec": spec, "status": status}


@pytest.mark.parametrize(
    ("pod", "usable"),
    [({"nodeName": "a"}, "ab"), ({"tolerations": [TAINT]}, "abc"), ({"nodeSelector": {"pool": "b"}}, "b")],
)
def test_usable_nodes_are_ready_uncordoned_and_allowed_for_the_pod(pod, usable):
    nodes = [node("a"), node("b"), node("c", taints=[TAINT]), node("d", unschedulable=True), node("e", "Unknown")]
    assert find_usable_nodes(pod, nodes) == set(usable)
