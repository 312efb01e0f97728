"""`raftq doctor` finds singletons that cannot set up TLS with the agents."""

from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.optional.adopt.agents_ca import ConfigMapKey
from raftq_k8s.cli.optional.adopt.injection import AdoptedProgram, AgentsInfo, wrapper_patch
from raftq_k8s.cli.optional.adopt.patches import merge
from raftq_k8s.cli.optional.singleton_tls_checks import find_singleton, judge_singleton
from raftq_k8s.cli.remote.release_tls import ReleaseTls
from raftq_k8s.controllers import generated_ca
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import Pod
from raftq_k8s.util.certificates import load_authority
from tests.support.cli.fake_pods_api import pod

SERVER = "https://raftq.shop.svc:7480"
AGENT = go_json.convert(pod("raftq-0"), Pod)
PAIR = generated_ca.generate()
CA, OTHER = PAIR["ca.crt"].decode(), generated_ca.generate()["ca.crt"].decode()


def adopted(server=SERVER, ca=CA, namespace="team"):
    jobs = {"name": "jobs", "image": "jobs:1", "command": ["jobs"]}
    pods = {"metadata": {"labels": {"app": "jobs"}}, "spec": {"containers": [jobs]}}
    plain = {"metadata": {"name": "jobs", "namespace": namespace}, "spec": {"replicas": 1, "template": pods}}
    return merge(plain, wrapper_patch(plain, AdoptedProgram("jobs"), AgentsInfo(server, "raftq:1", ca=ca)))


def findings(workload, ca):
    return list(judge_singleton(find_singleton("Deployment", workload, AGENT), ReleaseTls(ca is not None, ca=ca)))


@pytest.mark.parametrize(
    ("server", "namespace", "is_found"),
    [
        (SERVER, "team", True),
        ("https://raftq.shop:7480", "team", True),
        ("https://raftq-leader.shop.svc.k8s.example.:7480", "team", True),
        ("https://raftq-1.raftq-headless.shop.svc:7480", "team", True),
        ("https://raftq:7480", "shop", True),
        ("https://raftq:7480", "team", False),
        ("https://raftq.other.svc:7480", "shop", False),
        ("https://raftq2.shop.svc:7480", "shop", False),
        ("http://raftq.shop:7480", "team", False),
    ],
)
def test_only_singletons_that_reach_these_agents_with_https_count(server, namespace, is_found):
    assert (find_singleton("Deployment", adopted(server, namespace=namespace), AGENT) is not None) == is_found


def test_workload_without_pods_does_not_count():
    assert find_singleton("Deployment", merge(adopted(), {"spec": {"replicas": 0}}), AGENT) is None


@pytest.mark.parametrize(
    ("trusted", "served", "states"),
    [
        (CA, CA, []),
        (OTHER + CA, CA, []),
        (CA, CA + OTHER, [Severity.WARNING]),
        (OTHER, CA, [Severity.ERROR]),
        ("no certificate", CA, [Severity.ERROR]),
        (None, CA, []),
        (CA, None, [Severity.ERROR]),
    ],
    ids=["same", "bundle", "replacement", "other", "garbage", "system's CAs", "no TLS"],
)
def test_singleton_must_trust_the_agents_ca(trusted, served, states):
    assert [each.state for each in findings(adopted(ca=trusted), served)] == states


def test_renewed_ca_with_the_same_key_is_the_same_ca():
    old = load_authority(PAIR["ca.crt"], PAIR["ca.key"])
    name, period = old.certificate.subject, (datetime(2020, 1, 1, tzinfo=UTC), datetime(2090, 1, 1, tzinfo=UTC))
    renewed = x509.CertificateBuilder(name, name, old.key.public_key(), 1, *period).sign(old.key, SHA256())
    assert findings(adopted(), renewed.public_bytes(Encoding.PEM).decode()) == []


@pytest.mark.parametrize("cause", ["no TLS", "another CA", "another CA in a ConfigMap"])
def test_each_cause_has_its_remedy(cause, snapshot):
    source = ConfigMapKey("raftq-ca", "bundle")
    singleton = find_singleton("Deployment", adopted(ca=source.source if "ConfigMap" in cause else CA), AGENT)
    assert singleton.config_map == (source if "ConfigMap" in cause else None)
    [finding] = judge_singleton(singleton._replace(ca=OTHER), ReleaseTls(cause != "no TLS", ca=CA))
    snapshot(f"{finding.found}\n{finding.advice}")
