"""Tests of how the wrapper finds its pod's IP address."""

import socket

import pytest

from raftq_k8s.wrapper import pod_address
from raftq_k8s.wrapper.pod_address import find_pod_address, is_local

MANAGED = "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost\n"
ROUTES = "Iface Destination Gateway Flags RefCnt Use Metric Mask\nlo 00000000 00000000 0003 0 0 0 00000000\n"
IPV6 = "fe800000000000000000000000000001 02 40 20 80 eth0\n20010db8000000000000000000000009 02 40 00 80 eth0\n"


@pytest.fixture
def files(tmp_path, monkeypatch):
    """Provide a function that sets the system files of the pod `jobs-1`, which has 192.0.2.7 and 2001:db8::7."""
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setattr(socket, "gethostname", lambda: "jobs-1")
    monkeypatch.setattr(pod_address, "is_local", {"192.0.2.7", "2001:db8::7", "127.0.1.1"}.__contains__)

    def write(hosts, routes="", ipv6=""):
        for name, content in {"_HOSTS": hosts, "_ROUTES": routes, "_IPV6_ADDRESSES": ipv6}.items():
            (tmp_path / name).write_text(content)
            monkeypatch.setattr(pod_address, name, tmp_path / name)

    return write


@pytest.mark.parametrize(
    ("entries", "address"),
    [
        ("192.0.2.7\tjobs-1\n2001:db8::7\tjobs-1\n", "192.0.2.7"),
        ("2001:db8::7\tjobs-1.jobs.shop.svc\tjobs-1\n192.0.2.7\tjobs-1.jobs.shop.svc\tjobs-1\n", "2001:db8::7"),
        ("127.0.1.1 jobs-1\n192.0.2.8 jobs-1\n192.0.2.7 other # jobs-1\n", "localhost"),
    ],
)
def test_first_address_of_the_pod_in_the_hosts_file_is_used(files, entries, address):
    files(MANAGED + entries)
    assert find_pod_address() == address


@pytest.mark.parametrize(("routes", "address"), [(ROUTES, "127.0.0.1"), ("", "2001:db8::9")])
def test_pod_with_another_hosts_file_uses_the_address_of_an_interface(files, monkeypatch, routes, address):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    files("", routes, IPV6)
    assert find_pod_address() == address


def test_machine_that_is_not_a_pod_uses_localhost(files):
    files("192.0.2.7 jobs-1\n", ROUTES, IPV6)
    assert find_pod_address() == "localhost"


def test_only_addresses_of_this_machine_are_local():
    assert [is_local(each) for each in ("127.0.0.1", "192.0.2.1", "orders")] == [True, False, False]
