"""`fault heal` brings the cluster back, whatever the faults before it were."""

import pytest

from tests.cluster import api, faults, firewall, nodes
from tests.cluster.components import Component
from tests.cluster.shell import Failure

pytestmark = pytest.mark.usefixtures("machine")


def test_heal_starts_etcd_before_it_waits_for_the_api_server(monkeypatch):
    steps = []
    monkeypatch.setattr(Component, "start", lambda self: steps.append(self.name))
    monkeypatch.setattr(api, "wait_ready", lambda: steps.append("wait"))
    faults.component("etcd", "stop")
    faults.component("apiserver", "stop")
    faults.heal()
    assert steps == ["etcd", "apiserver", "wait"]


def test_heal_finishes_an_interrupted_restart(monkeypatch):
    def interrupt(node):
        raise KeyboardInterrupt

    rebooted = []
    monkeypatch.setattr(firewall, "set_isolated", lambda node, isolated: None)
    monkeypatch.setattr(nodes, "reboot", interrupt)
    with pytest.raises(KeyboardInterrupt):
        faults.node("raftq-node1", "restart")
    monkeypatch.setattr(nodes, "reboot", lambda node: rebooted.append(node.name))
    faults.heal()
    assert (rebooted, faults.active()) == (["raftq-node1"], {})


def test_partition_that_no_node_can_apply_is_not_recorded(monkeypatch):
    monkeypatch.setattr(firewall, "set_partitions", lambda rules: None)
    with pytest.raises(Failure, match="pod or a node"):
        faults.partition("api", "dns")
    assert faults.active() == {}
