"""The choice of local ports. `tests/integration/test_proxy_ports.py` uses them up."""

import socket
from contextlib import closing

import pytest

from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.proxy.dialer import dial, source_ports


@pytest.fixture
def application():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


def source_port_seen_by(application, own_ports):
    """Connect and close first, which leaves the port in TIME-WAIT."""
    with closing(dial(application.getsockname(), own_ports)) as leader:
        accepted, (_, port) = application.accept()
        with accepted:
            leader.shutdown(socket.SHUT_WR)
            accepted.recv(1)
        leader.setblocking(True)
        leader.recv(1)
    return port


def test_port_in_time_wait_is_used_again(application):
    own_ports = free_ports(1)
    assert [source_port_seen_by(application, own_ports) for _ in range(3)] == 3 * [*own_ports]


def test_kernel_chooses_the_port_if_the_own_ports_are_taken(application):
    with socket.create_server(("127.0.0.1", 0)) as other:
        assert source_port_seen_by(application, [other.getsockname()[1]]) != other.getsockname()[1]


def test_socket_never_connects_to_itself():
    (port,) = free_ports(1)
    with closing(dial(("127.0.0.1", port), [port])) as leader:
        assert leader.getsockname()[1] != port


def test_most_ports_and_all_reserved_ones_are_left_to_other_programs(tmp_path):
    (tmp_path / "ip_local_port_range").write_text("100\t123\n")
    (tmp_path / "ip_local_reserved_ports").write_text("105,110-117\n")
    assert source_ports(tmp_path) == [101, 109, 121]


def test_kernel_chooses_the_ports_on_other_systems(tmp_path):
    assert not source_ports(tmp_path)
