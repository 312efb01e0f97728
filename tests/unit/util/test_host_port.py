"""Hosts are judged by their text, without DNS."""

import pytest

from raftq_k8s.util.host_port import is_loopback, join_address


@pytest.mark.parametrize(
    "host", ["localhost", "LOCALHOST", "127.0.0.1", "127.8.9.1", "::1", "::1%lo", "::ffff:127.0.0.1"]
)
def test_every_spelling_of_this_machine_is_loopback(host):
    assert is_loopback(host)


@pytest.mark.parametrize("host", ["", "0.0.0.0", "::", "192.0.2.1", "localhost.example.org", "127.0.0.1%.example.org"])
def test_other_hosts_are_not_loopback(host):
    assert not is_loopback(host)


def test_only_an_ipv6_address_gets_brackets():
    assert [join_address(host, 80) for host in ("raftq", "127.0.0.1", "::1")] == [
        "raftq:80",
        "127.0.0.1:80",
        "[::1]:80",
    ]
