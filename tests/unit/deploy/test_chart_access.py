"""The chart's access control: Roles, Secrets, API tokens and the NetworkPolicy of the Raft port."""

from typing import Any

import pytest

from raftq_k8s.controllers.auth_copies import COPIES
from raftq_k8s.transport.authentication import ServiceZone, is_certificate_of
from raftq_k8s.util.service_account import SERVICE_ACCOUNT
from tests.support.deploy.rendered_chart import Deployment, allowed, environment, selected


def test_leader_may_write_its_own_endpoint_slices_only(deployment: Deployment) -> None:
    rule, watch = deployment.template().one("Role", "raftq-leader-direct")["rules"]
    assert (watch["resources"], watch["verbs"]) == (["services"], ["watch"])
    assert watch["resourceNames"] == ["raftq-leader-direct"]
    assert rule["resourceNames"] == ["raftq-leader-direct-ipv4", "raftq-leader-direct-ipv6"]
    assert rule["verbs"] == ["create", "patch", "delete"]


def test_chart_without_direct_route_needs_no_right_to_write_endpoints(deployment: Deployment) -> None:
    chart = deployment.template(directRoute={"enabled": False})
    assert not [name for _, name in chart.names() if "direct" in name or "bridge" in name]
    assert "RAFTQ_DIRECT_ROUTE" not in environment(chart.agent())


def test_a_pod_may_change_members_by_name_and_nothing_else(deployment: Deployment) -> None:
    chart = deployment.template()
    rules = chart.one("Role", "raftq")["rules"]
    granted = {(each["resources"][0], verb): each.get("resourceNames") for each in rules for verb in each["verbs"]}
    members = [f"raftq-{ordinal}" for ordinal in range(64)]
    assert granted == {
        ("pods", "get"): None,
        ("pods", "list"): None,
        ("pods", "watch"): None,
        ("pods", "patch"): members,
        ("statefulsets", "get"): ["raftq"],
        ("configmaps", "get"): ["raftq-bootstrap"],
        ("configmaps", "patch"): ["raftq-bootstrap"],
        ("secrets", "get"): ["raftq-auth"],
        ("secrets", "patch"): ["raftq-auth"],
        ("services", "list"): None,
        ("endpointslices", "list"): None,
        ("events", "create"): None,
    }
    [subject] = chart.one("RoleBinding", "raftq")["subjects"]
    assert subject == {"kind": "ServiceAccount", "name": "raftq", "namespace": "here"}
    assert chart.pod()["spec"]["serviceAccountName"] == "raftq"
    assert not [kind for kind, _ in chart.names() if kind.startswith("Cluster")]


def test_an_account_that_exists_is_used_and_not_made(deployment: Deployment) -> None:
    chart = deployment.template(serviceAccount={"create": False, "name": "mine"})
    assert chart.pod()["spec"]["serviceAccountName"] == "mine"
    assert chart.one("RoleBinding", "raftq")["subjects"][0]["name"] == "mine"
    assert ("ServiceAccount", "mine") not in chart.names()


def secrets_of(chart: Any) -> dict[str, str]:
    """Return the names of the agent's Secrets, by mount path."""
    mounted = {each["name"]: each["mountPath"] for each in chart.agent()["volumeMounts"]}
    volumes = chart.pod()["spec"].get("volumes", [])
    return {mounted[each["name"]]: each["secret"]["secretName"] for each in volumes if "secret" in each}


def test_secret_is_rendered_without_data_and_copied_to_the_volume(deployment: Deployment) -> None:
    chart = deployment.template()
    assert set(chart.one("Secret", "raftq-auth")) == {"apiVersion", "kind", "metadata", "type"}
    assert secrets_of(chart) == {"/etc/raftq/auth": "raftq-auth"}
    given = environment(chart.agent())
    assert given["RAFTQ_AUTH_SECRET"] == "/etc/raftq/auth"
    assert given["RAFTQ_PEER_SECRET_FILE"] == f"/data/{COPIES['secret']}"
    assert given["RAFTQ_TOKEN_FILE"] == f"/data/{COPIES['token']}"


def test_pods_start_before_the_secret_is_filled(deployment: Deployment) -> None:
    [volume] = [each for each in deployment.template().pod()["spec"]["volumes"] if each["name"] == "auth"]
    assert volume["secret"]["optional"] is True


def test_given_secrets_replace_the_one_of_the_agents(deployment: Deployment) -> None:
    chart = deployment.template(peers={"secretName": "mine"}, auth={"secretName": "tokens"})
    assert secrets_of(chart) == {"/etc/raftq/peers": "mine", "/etc/raftq/token": "tokens"}
    given = environment(chart.agent())
    assert given["RAFTQ_PEER_SECRET_FILE"] == "/etc/raftq/peers/secret"
    assert given["RAFTQ_TOKEN_FILE"] == "/etc/raftq/token/token"
    assert "RAFTQ_AUTH_SECRET" not in given
    assert not [name for kind, name in chart.names() if kind == "Secret"]
    assert not [rule for rule in chart.one("Role", "raftq")["rules"] if "secrets" in rule["resources"]]


def test_members_show_certificates_of_a_secret(deployment: Deployment) -> None:
    chart = deployment.template(peers={"authentication": "tls", "secretName": "mine"})
    given = environment(chart.agent())
    assert secrets_of(chart)["/etc/raftq/peers"] == "mine"
    assert [given[f"RAFTQ_TLS_{part}"] for part in ("CERT", "KEY", "CA")] == [
        f"/etc/raftq/peers/{file}" for file in ("tls.crt", "tls.key", "ca.crt")
    ]
    assert "RAFTQ_PEER_SECRET_FILE" not in given


def test_issuer_of_cert_manager_signs_a_certificate_of_all_members(deployment: Deployment) -> None:
    chart = deployment.template(peers={"authentication": "tls", "issuerRef": {"name": "mine", "kind": "ClusterIssuer"}})
    certificate = chart.one("Certificate")["spec"]
    assert certificate["secretName"] == secrets_of(chart)["/etc/raftq/peers"]
    assert certificate["issuerRef"] == {"name": "mine", "kind": "ClusterIssuer"}
    [name] = certificate["dnsNames"]
    assert is_certificate_of({"subjectAltName": [("DNS", name)]}, "raftq-0", ServiceZone("raftq-headless", "here"))


def test_members_may_be_left_unguarded(deployment: Deployment) -> None:
    given = environment(deployment.template(peers={"authentication": "none"}).agent())
    assert not {"RAFTQ_PEER_SECRET_FILE", "RAFTQ_TLS_CERT"} & given.keys()


@pytest.mark.parametrize(
    ("values", "writes", "reads"),
    [({}, "on", "off"), ({"reads": True}, "on", "on"), ({"enabled": False}, "off", "off")],
    ids=str,
)
def test_values_decide_what_needs_the_token(
    deployment: Deployment, values: dict[str, Any], writes: str, reads: str
) -> None:
    given = environment(deployment.template(auth=values).agent())
    assert (given["RAFTQ_AUTH_WRITES"], given["RAFTQ_AUTH_READS"]) == (writes, reads)
    assert given["RAFTQ_TOKEN_FILE"]


@pytest.mark.parametrize(("values", "secret"), [({}, "raftq-auth"), ({"secretName": "mine"}, "mine")], ids=str)
def test_helm_test_shows_the_token_where_reads_need_it(
    deployment: Deployment, values: dict[str, Any], secret: str
) -> None:
    [container] = deployment.template(auth={"reads": True, **values}, tests=True).one("Pod")["spec"]["containers"]
    assert environment(container) == {
        "TOKEN": {"secretKeyRef": {"name": secret, "key": "token"}},
        "CA": {"secretKeyRef": {"name": "raftq-auth", "key": "ca.crt"}},
    }


def test_only_the_agent_has_a_token_for_the_kubernetes_api(deployment: Deployment) -> None:
    chart = deployment.template(extraContainers=[{"name": "application", "image": "application"}])
    assert chart.pod()["spec"]["automountServiceAccountToken"] is False
    mounts = {
        container["name"]: [each["mountPath"] for each in container.get("volumeMounts", [])]
        for container in chart.pod()["spec"]["containers"]
    }
    assert str(SERVICE_ACCOUNT) in mounts["agent"]
    assert mounts["application"] == []


def test_only_members_reach_the_raft_port(deployment: Deployment) -> None:
    chart = deployment.template(networkPolicy={"allowExternal": True})
    policy, member = chart.one("NetworkPolicy"), chart.pod()["metadata"]["labels"]
    assert selected(policy["spec"]["podSelector"]["matchLabels"], member)
    other = {**member, "app.kubernetes.io/instance": "other"}
    assert [allowed(policy, 7400, labels) for labels in (member, other)] == [True, False]
    assert all(allowed(policy, port, other) for port in (1, 7399, 7401, 7480, 65535))


def test_agents_may_watch_the_pods_in_the_namespaces_of_singletons(deployment: Deployment) -> None:
    chart = deployment.template(namespace="agents", rbac={"singletonNamespaces": ["shop", " shop", ""]})
    role, binding = chart.one("Role", "raftq-programs"), chart.one("RoleBinding", "raftq-programs")
    assert role["metadata"]["namespace"] == binding["metadata"]["namespace"] == "shop"
    assert role["rules"] == [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list", "watch"]}]
    assert binding["roleRef"]["name"] == "raftq-programs"
    assert binding["subjects"] == [{"kind": "ServiceAccount", "name": "raftq", "namespace": "agents"}]
    assert chart.pod() == deployment.template(namespace="agents").pod()
