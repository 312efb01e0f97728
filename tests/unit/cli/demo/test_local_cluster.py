import socket

import pytest

from raftq_k8s.cli.demo.local_cluster import HOST, ClusterFailed, LocalCluster, free_ports
from tests.support.agents.shared_agents import forked_agents, own_ports

__all__ = ["forked_agents", "own_ports"]


def test_free_ports_are_distinct_and_without_listener():
    ports = free_ports(4)
    assert len(set(ports)) == 4
    for port in ports:
        with socket.socket() as listener:
            listener.bind((HOST, port))


def test_free_ports_are_not_given_again_before_a_process_listens():
    ports = [port for _ in range(100) for port in free_ports(1)]
    assert len(set(ports)) == 100


def test_agents_know_the_addresses_of_all_peers(tmp_path):
    cluster = LocalCluster(tmp_path, members=3)
    expected = ",".join(f"{agent.name}={HOST}:{agent.raft_port}" for agent in cluster.agents)
    for agent in cluster.agents:
        assert agent.command[agent.command.index("--peers") + 1] == expected


async def test_waiting_ends_with_the_logs(tmp_path):
    cluster = LocalCluster(tmp_path, members=1)
    cluster.agents[0].log.write_text("it rains\n")

    async def never():
        return False

    with pytest.raises(ClusterFailed, match=r"the sun.*\n  raftq-0 \| it rains"):
        await cluster.until(never, "the sun", 0.0)
