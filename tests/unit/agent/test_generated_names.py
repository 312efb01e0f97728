"""The names of a generated certificate, and the memory that agents without one save."""

import ssl
import sys

import pytest

from raftq_k8s.agent import generated_names as module
from raftq_k8s.agent.generated_names import generated_names
from raftq_k8s.config.resolve import resolve
from raftq_k8s.config.settings import AgentConfig
from raftq_k8s.controllers import generated_ca
from raftq_k8s.util.tls_files import handshake_in_memory
from tests.support import processes

IN_A_POD = {
    "name": "raftq-0",
    "namespace": "shop",
    "service": "raftq-headless",
    "kubernetes": "on",
    "data": "/data",
    "auth_secret": "/auth",
    "peer_secret_file": "/data/raftq.secret",
    "http_tls_cert": "/data/raftq.tls.pem",
    "http_tls_key": "/data/raftq.tls.pem",
    "pod_ips": "10.0.0.1",
}


def names(**settings):
    return generated_names(resolve(AgentConfig(**IN_A_POD | settings)))


@pytest.fixture
def accepts(tmp_path):
    def accepts(name, /, **settings):
        ca = generated_ca.generate()
        (tmp_path / "identity").write_bytes(generated_ca.identity(ca, names(**settings), b""))
        client = ssl.create_default_context(cadata=ca["ca.crt"].decode())
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.load_cert_chain(tmp_path / "identity")
        try:
            handshake_in_memory(server, client, name)
        except ssl.SSLCertVerificationError:
            return False
        return True

    return accepts


@pytest.mark.parametrize("service", ["raftq", "raftq-leader", "raftq-headless", "raftq-0.raftq-headless"])
@pytest.mark.parametrize("zone", ["", ".shop", ".shop.svc", ".shop.svc.k8s.example"])
def test_every_name_of_a_service_is_valid(accepts, monkeypatch, service, zone):
    monkeypatch.setattr(module, "local_cluster_domain", lambda: "k8s.example")
    assert accepts(service + zone)


def test_address_of_the_pod_is_valid_only_if_it_is_advertised(accepts):
    assert all(map(accepts, ("localhost", "127.0.0.1", "::1")))
    assert not any(map(accepts, ("10.0.0.1", "raftq.other.svc")))
    assert accepts("10.0.0.1", advertise_http="10.0.0.1:7480")


def test_agents_verify_the_same_name():
    assert names()[0] == names(name="raftq-1")[0] == "raftq.shop.svc"
    assert names(http_tls_server_name="Raftq.Example.")[0] == "raftq.example"


def test_names_that_cannot_exist_are_left_out(accepts):
    prefix, namespace = "a" * 60, "n" * 63
    settings = {"name": f"{prefix}-0", "namespace": namespace, "service": "s" * 63, "cluster_domain": "d" * 63}
    assert all(len(each) <= 253 and max(map(len, each.split("."))) <= 63 for each in names(**settings))
    assert accepts(f"{prefix}.{namespace}.svc", **settings)


@pytest.mark.parametrize("settings", [{"http_tls_cert": "/tls/raftq.tls.pem"}, {"auth_secret": ""}])
def test_own_certificate_is_not_generated(settings):
    assert names(**settings) == ()


@pytest.mark.parametrize("name", ["agent.operator_setup", "client", "cli.proxy.command", "wrapper.candidate"])
def test_import_does_not_load_the_code_that_creates_certificates(name):
    check = f"import sys, raftq_k8s.{name}; assert 'raftq_k8s.util.certificates' not in sys.modules"
    if not name.startswith("agent"):
        check += "; assert 'cryptography' not in sys.modules"
    processes.run([sys.executable, "-c", check], check=True)
