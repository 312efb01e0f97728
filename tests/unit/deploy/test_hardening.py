"""Tests of the chart's values for TLS, tokens, limits and the CLI's Role, and of values-hardened.yaml."""

import socket
import urllib.request
from contextlib import nullcontext
from itertools import count
from pathlib import Path
from typing import Any
from urllib.error import URLError

import pytest
import yaml

from deploy.monitoring import without_operator
from raftq_k8s.config.loader import all_settings
from raftq_k8s.util.certificate_names import http_api_names
from tests.support.certificate_shapes import ACCEPTED, SHAPES, serving, write_secret
from tests.support.deploy.promtool import promtool
from tests.support.deploy.rendered_chart import (
    CHART,
    Deployment,
    Object,
    Objects,
    Refused,
    copy_with_notes,
    environment,
)
from tests.support.deploy.reused_values import LATER_KEYS, copy_with_reused_values
from tests.support.prerequisites import PROMETHEUS

HARDENED = CHART / "values-hardened.yaml"
SECRET = {"enabled": True, "secretName": "mine"}
ISSUER = {"enabled": True, "issuerRef": {"name": "mine"}}
SCRAPED = {"podMonitor": {"enabled": True}}
PUBLIC_NAME = f"{'long' * 15}.example.org"


def hardened(deployment: Deployment, **values: Any) -> Objects:
    given = {"tls": {"issuerRef": {"name": "mine"}}, "monitoring": SCRAPED} | values
    return deployment.template(files=(HARDENED,), tests=True, **given)


def public(deployment: Deployment) -> Objects:
    return hardened(deployment, tls={"issuerRef": {"name": "acme"}, "publicName": PUBLIC_NAME})


def source_of(chart: Objects, path: str) -> tuple[str, str]:
    """Return the Secret and the key that the agent's container has at `path`."""
    folder, _, key = path.rpartition("/")
    [mount] = [each for each in chart.agent()["volumeMounts"] if each["mountPath"] == folder]
    [volume] = [each for each in chart.pod()["spec"]["volumes"] if each["name"] == mount["name"]]
    return volume["secret"]["secretName"], key


def endpoint(chart: Objects) -> Object:
    [found] = chart.one("PodMonitor")["spec"]["podMetricsEndpoints"]
    return dict(found)


def test_hardened_values_add_exactly_these_settings(deployment: Deployment) -> None:
    given, default = environment(hardened(deployment).agent()), environment(deployment.template().agent())
    added = {name: value for name, value in given.items() if default.get(name) != value}
    assert added == {
        "RAFTQ_HTTP_TLS_CERT": "/etc/raftq/http-tls/tls.crt",
        "RAFTQ_HTTP_TLS_KEY": "/etc/raftq/http-tls/tls.key",
        "RAFTQ_HTTP_TLS_CA": "/etc/raftq/http-tls/ca.crt",
        "RAFTQ_HTTP_TLS_SERVER_NAME": "raftq.here.svc",
        "RAFTQ_HTTP_TLS_ONLY": "on",
        "RAFTQ_AUTH_READS": "on",
        "RAFTQ_ADMIN_TOKEN_FILE": "/data/raftq.admin-token",
        "RAFTQ_METRICS_TOKEN_FILE": "/data/raftq.metrics-token",
        "RAFTQ_POD_TOKEN_REVIEW": "on",
        "RAFTQ_NAMESPACE_JOIN_LIMIT": "100",
        "RAFTQ_CLIENT_REQUEST_LIMIT": "50",
        "RAFTQ_CLIENT_CONNECTION_LIMIT": "64",
    }
    assert added.keys() <= {setting.variable for setting in all_settings().values()}


@pytest.mark.parametrize("missing", [(), LATER_KEYS], ids=["all keys", "without later keys"])
def test_hardened_values_can_be_added_to_reused_ones(
    deployment: Deployment, tmp_path: Path, missing: tuple[str, ...]
) -> None:
    copy = copy_with_reused_values(tmp_path / "chart", missing)
    reused, new = hardened(deployment, chart=copy), hardened(deployment)
    assert environment(reused.agent()) == environment(new.agent())
    assert reused.names() >= new.names()


def test_large_limit_is_passed_as_a_whole_number(deployment: Deployment) -> None:
    given = environment(deployment.template(limits={"namespaceElections": 1_000_000}).agent())
    limits = {name: given[name] for name in given if "LIMIT" in name}
    assert limits == {"RAFTQ_NAMESPACE_ELECTION_LIMIT": "1000000", "RAFTQ_NAMESPACE_CANDIDATE_LIMIT": "200"}


def test_agents_and_prometheus_read_the_users_secrets(deployment: Deployment) -> None:
    chart = hardened(deployment, tls={"secretName": "certificate"}, auth={"secretName": "tokens"})
    given = environment(chart.agent())
    assert source_of(chart, given["RAFTQ_HTTP_TLS_KEY"]) == ("certificate", "tls.key")
    assert source_of(chart, given["RAFTQ_ADMIN_TOKEN_FILE"]) == ("tokens", "admin-token")
    assert source_of(chart, given["RAFTQ_METRICS_TOKEN_FILE"]) == ("tokens", "metrics-token")
    assert endpoint(chart)["authorization"]["credentials"] == {"name": "tokens", "key": "metrics-token"}
    assert endpoint(chart)["tlsConfig"]["ca"] == {"secret": {"name": "certificate", "key": "ca.crt"}}
    assert "Certificate" not in {kind for kind, _ in chart.names()}


def test_certificate_has_the_names_of_raftq_certs_and_a_valid_common_name(deployment: Deployment) -> None:
    name, namespace = "n" * 49, "s" * 63
    tls = ISSUER | {"extraDnsNames": [" Raftq.example.org", "localhost"]}
    chart = deployment.template(release=name, namespace=namespace, clusterDomain="k8s.example", tls=tls)
    spec = chart.one("Certificate")["spec"]
    assert sorted(spec["dnsNames"]) == sorted([*http_api_names(name, namespace, "k8s.example"), "raftq.example.org"])
    assert spec["commonName"] in spec["dnsNames"]
    assert len(spec["commonName"]) <= 64
    assert source_of(chart, environment(chart.agent())["RAFTQ_HTTP_TLS_CERT"]) == (spec["secretName"], "tls.crt")


def test_public_certificate_needs_no_ca_and_no_internal_names(deployment: Deployment) -> None:
    chart = public(deployment)
    spec, given = chart.one("Certificate")["spec"], environment(chart.agent())
    assert (spec["dnsNames"], spec.get("commonName")) == ([PUBLIC_NAME], None)
    assert (given["RAFTQ_HTTP_TLS_SERVER_NAME"], given.get("RAFTQ_HTTP_TLS_CA")) == (PUBLIC_NAME, None)
    assert endpoint(chart)["tlsConfig"] == {"serverName": PUBLIC_NAME}
    assert environment(chart.one("Pod")["spec"]["containers"][0]).keys() == {"TOKEN"}


@pytest.mark.parametrize(
    ("tls", "protocol"), [({"enabled": False}, "http"), ({}, "tcp"), (SECRET, "tcp"), ({"only": True}, "https")]
)
def test_services_declare_what_the_port_carries(deployment: Deployment, tls: Object, protocol: str) -> None:
    services = [each for each in deployment.template(tls=tls) if each["kind"] == "Service"]
    ports = [port for each in services for port in each["spec"]["ports"] if port["name"] == "http"]
    assert [port["appProtocol"] for port in ports] == [protocol] * 5


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"tls": {"enabled": False, "only": True}}, "tls.enabled"),
        ({"tls": {"enabled": False, "secretName": "mine"}}, "tls.enabled"),
        ({"files": (HARDENED,), "auth": {"secretName": "a"}, "peers": {"secretName": "b"}}, "tls.secretName"),
        ({"tls": {"only": True}, "auth": {"secretName": "a"}, "peers": {"secretName": "b"}}, "tls.secretName"),
        ({"tls": {"publicName": PUBLIC_NAME}}, "tls.issuerRef"),
        ({"tls": {"extraDnsNames": ["a.example"]}}, "tls.issuerRef"),
        ({"tls": {"enabled": True, "issuerRef": {"kind": "Issuer"}}}, "tls.issuerRef.name"),
        ({"tls": SECRET | {"extraDnsNames": ["a.example"]}}, "tls.extraDnsNames"),
        ({"tls": SECRET | ISSUER, "peers": {"authentication": "tls", "secretName": "mine"}}, "tls.secretName"),
    ],
)
def test_inconsistent_values_are_refused(deployment: Deployment, values: Object, named: str) -> None:
    with pytest.raises(Refused) as refusal:
        deployment.template(**values)
    assert named in refusal.value.chart_message


def test_agents_may_only_review_tokens_cluster_wide(deployment: Deployment) -> None:
    chart = hardened(deployment)
    role, binding = chart.one("ClusterRole"), chart.one("ClusterRoleBinding")
    rule = {"apiGroups": ["authentication.k8s.io"], "resources": ["tokenreviews"], "verbs": ["create"]}
    assert role["rules"] == [rule]
    assert binding["roleRef"]["name"] == role["metadata"]["name"]
    assert binding["subjects"] == [{"kind": "ServiceAccount", "name": "raftq", "namespace": "here"}]


def test_cluster_wide_names_differ_between_namespaces(deployment: Deployment) -> None:
    first, second = (
        deployment.template(namespace=namespace, release=name, auth={"tokenReview": True})
        for namespace, name in (("a-b", "c"), ("a", "b-c"))
    )
    for kind in ("ClusterRole", "ClusterRoleBinding"):
        assert first.one(kind)["metadata"]["name"] != second.one(kind)["metadata"]["name"]


def test_cli_role_reaches_only_the_http_port_of_the_agents(deployment: Deployment) -> None:
    team = [{"kind": "Group", "name": "team"}]
    chart = deployment.template(rbac={"cli": {"subjects": team}}, ordinalsStart=5)
    listing, proxy = chart.one("Role", "raftq-cli")["rules"]
    assert (listing["resources"], listing["verbs"]) == (["pods", "services"], ["list"])
    assert (proxy["resources"], proxy["verbs"]) == (["pods/proxy"], ["get"])
    assert {*proxy["resourceNames"]} == {f"{scheme}raftq-{n}:7480" for scheme in ("", "https:") for n in range(5, 69)}
    binding = chart.one("RoleBinding", "raftq-cli")
    assert (binding["roleRef"]["name"], binding["subjects"]) == ("raftq-cli", team)


def test_users_tls_configuration_for_prometheus_takes_precedence(deployment: Deployment) -> None:
    ca = {"configMap": {"name": "trust", "key": "ca.pem"}}
    chart = hardened(deployment, monitoring={"podMonitor": {"enabled": True, "tlsConfig": {"ca": ca}}})
    assert endpoint(chart)["tlsConfig"] == {"ca": ca, "serverName": "raftq.here.svc"}


@PROMETHEUS.mark
def test_prometheus_verifies_the_certificate_and_sends_the_metrics_token(
    deployment: Deployment, tmp_path: Path
) -> None:
    config = without_operator.scrape_config(hardened(deployment).one("PodMonitor"))
    secrets = "/etc/prometheus/secrets"
    assert config["scheme"] == "https"
    assert config["tls_config"] == {"ca_file": f"{secrets}/raftq-http-tls/ca.crt", "server_name": "raftq.here.svc"}
    assert config["authorization"] == {"type": "Bearer", "credentials_file": f"{secrets}/raftq-auth/metrics-token"}
    del config["kubernetes_sd_configs"]  # Debian builds Prometheus without this discovery
    (tmp_path / "prometheus.yaml").write_text(yaml.safe_dump({"scrape_configs": [config]}))
    promtool("check", "config", "--syntax-only", tmp_path / "prometheus.yaml")


MEMBERS = {"issuerRef": {"name": "mine"}}
CERT_MANAGER = ("cert-manager.io/v1",)


@pytest.mark.parametrize(("length", "fits"), [(64, True), (65, False)])
def test_members_certificate_has_its_dns_name_as_common_name_if_that_fits(
    deployment: Deployment, length: int, fits: bool
) -> None:
    namespace = "n" * (length - len("*.raftq-headless..svc"))
    spec = deployment.template(namespace=namespace, peers=MEMBERS | {"authentication": "tls"}).one("Certificate")[
        "spec"
    ]
    assert spec.get("commonName") == (spec["dnsNames"][0] if fits else None)


def test_members_certificate_is_issued_in_advance_without_touching_pods_or_the_shared_secret(
    deployment: Deployment,
) -> None:
    before = deployment.template(apis=CERT_MANAGER, peers={"secretName": "shared"})
    prepared = deployment.template(apis=CERT_MANAGER, peers=MEMBERS | {"secretName": "shared"})
    after = deployment.template(apis=CERT_MANAGER, peers=MEMBERS | {"authentication": "tls"})
    assert prepared.one("StatefulSet") == before.one("StatefulSet")
    assert prepared.one("Certificate") == after.one("Certificate")


def test_unused_issuer_of_the_members_needs_no_cert_manager(deployment: Deployment) -> None:
    assert deployment.template(peers=MEMBERS) == deployment.template()


def test_members_certificate_may_not_overwrite_that_of_the_http_api(deployment: Deployment) -> None:
    tls = {"enabled": True, "secretName": "raftq-tls"}
    with_issuer = deployment.template(apis=CERT_MANAGER, peers=MEMBERS, tls=tls)
    assert with_issuer == deployment.template(apis=CERT_MANAGER, tls=tls)


@pytest.mark.parametrize("shape", SHAPES)
def test_helm_test_verifies_the_certificate(
    deployment: Deployment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shape: str
) -> None:
    [container] = hardened(deployment).one("Pod")["spec"]["containers"]
    assert environment(container)["CA"] == {"secretKeyRef": {"name": "raftq-http-tls", "key": "ca.crt"}}
    files, is_valid = write_secret(tmp_path, *SHAPES[shape]), shape in ACCEPTED
    connect = socket.create_connection

    def connect_to_leader(address: tuple[str, int], *_: object) -> socket.socket:
        if address != ("raftq-leader", 7480):
            raise ConnectionRefusedError
        return connect(("127.0.0.1", port))

    monkeypatch.setenv("CA", files.ca.read_text())
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(socket, "create_connection", connect_to_leader)
    monkeypatch.setattr(urllib.request, "_opener", None)  # the script installs its own
    monkeypatch.setattr("time.monotonic", count(0.0, 31.0).__next__)
    found: Object = {}
    outcome = nullcontext() if is_valid else pytest.raises(URLError, match="CERTIFICATE_VERIFY_FAILED")
    with serving(files) as port, outcome:
        exec(container["command"][-1], found)
    assert ("leader" in found) == is_valid


def test_notes_of_a_hardened_installation_use_tls(deployment: Deployment, tmp_path: Path) -> None:
    notes = hardened(deployment, chart=copy_with_notes(tmp_path / "chart")).notes()
    assert "http://" not in notes
    assert all(value in notes for value in ("raftq-http-tls", "raftq-ca.crt", "admin-token", "--role=raftq-cli"))
    assert "admin-token}' | base64 -d | head -n 1" in notes  # a rotation adds a second line
