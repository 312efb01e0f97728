"""`make deploy` and `raftq doctor` recognize the node proxies that the chart renders."""

from types import SimpleNamespace

import pytest

from deploy.install.egress import check_egress
from deploy.install.helm_upgrade import node_proxies
from raftq_k8s.cli.common.installations import node_proxy_labels

VALUES = {
    "extraContainers": [{"name": "web", "image": "web", "ports": [{"name": "web", "containerPort": 8080}]}],
    "leaderPorts": [8080],
    "nodeProxy": {"enabled": True},
    "networkPolicy": {"allowExternal": False, "egress": {"enabled": True}},
}
DENY = {"metadata": {"name": "deny"}, "spec": {"podSelector": {}, "policyTypes": ["Egress"]}}


@pytest.mark.parametrize(("omitted", "is_blocked"), [("", False), ("raftq-node-proxy-egress", True)])
def test_charts_policy_allows_the_egress_of_the_node_proxies(deployment, omitted, is_blocked):
    objects = [each for each in deployment.template(**VALUES) if each["metadata"]["name"] != omitted]
    context = SimpleNamespace(get=lambda kind, *words: [DENY] if kind == "networkpolicies" else [])
    assert bool(check_egress(context, "here", objects)) == is_blocked


def test_node_proxies_have_the_selector_by_which_the_doctor_finds_them(deployment):
    chart = deployment.template(**VALUES)
    [daemon_set] = node_proxies(chart)
    assert daemon_set["spec"]["selector"]["matchLabels"] == node_proxy_labels("raftq")
    assert chart.one("Service", "raftq-leader-local")["spec"]["selector"] == node_proxy_labels("raftq")
