"""The kernel's answer is the one that a new connection would get."""

import contextlib
import errno
import socket

import pytest

from raftq_k8s.util.socket_table import SocketTable
from tests.support.prerequisites import IPV6


@pytest.fixture
def table():
    with contextlib.closing(SocketTable()) as table:
        yield table


def accepts(address, port):
    with contextlib.suppress(ConnectionRefusedError), socket.create_connection((address, port)):
        return True
    return False


@pytest.mark.parametrize(("host", "found"), [("", True), ("127.0.0.2", True), ("127.0.0.1", False)])
def test_listener_is_found_only_at_the_addresses_that_it_serves(table, host, found):
    with socket.create_server((host, 0)) as listener:
        port = listener.getsockname()[1]
        assert table.has_listener("127.0.0.2", port) == accepts("127.0.0.2", port) == found


@IPV6.mark
@pytest.mark.parametrize(("host", "dual_stack"), [("::", True), ("::", False), ("::1", False)])
def test_ipv6_listener_is_found_at_an_ipv4_address_only_if_it_accepts_ipv4(table, host, dual_stack):
    with socket.create_server((host, 0), family=socket.AF_INET6, dualstack_ipv6=dual_stack) as listener:
        port = listener.getsockname()[1]
        assert table.has_listener("::1", port)
        assert table.has_listener("127.0.0.1", port) == accepts("127.0.0.1", port) == dual_stack
    assert not table.has_listener("::1", port)


def test_open_connection_does_not_hide_that_the_listener_has_gone(table):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        with socket.create_connection(address), listener.accept()[0]:
            listener.close()
            assert not table.has_listener(*address)


def test_listener_that_accepts_nothing_and_has_a_full_queue_is_found(table):
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener, contextlib.ExitStack() as clients:
        for _ in range(5):
            client = clients.enter_context(socket.socket())
            client.setblocking(False)
            client.connect_ex(listener.getsockname())
        assert table.has_listener(*listener.getsockname())


def test_port_is_open_until_the_last_socket_that_shares_it_closes(table):
    with socket.create_server(("127.0.0.1", 0), reuse_port=True) as first:
        address = first.getsockname()
        with socket.create_server(address, reuse_port=True):
            first.close()
            assert table.has_listener(*address)
    assert not table.has_listener(*address)


def test_kernel_that_finds_no_socket_at_all_is_rejected(monkeypatch):
    monkeypatch.setattr(SocketTable, "has_listener", lambda self, address, port: False)
    with pytest.raises(OSError, match="TCP sockets") as raised:
        SocketTable()
    assert raised.value.errno == errno.ENOSYS
