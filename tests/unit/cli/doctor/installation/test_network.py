"""`raftq doctor` names the NetworkPolicies that block the agents, and the rules that are missing."""

import re
from copy import replace

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.installation.network import Network, find_missing_rules
from raftq_k8s.util import log_markers
from tests.support.cli.stuck_objects import (
    LABELS,
    RUNNING,
    advised_values,
    container,
    diagnosis_of,
    pod,
    ready_pod,
    seen,
)

WAITING = [pod(number, container(RUNNING)) for number in range(3)]
API_SERVER = {"endpoints": [{"addresses": ["192.0.2.1"]}, {"addresses": ["192.0.2.2"]}], "ports": [{"port": 6443}]}
OWN_PODS = [{"podSelector": {"matchLabels": LABELS}}]
MEMBERS = {"to": OWN_PODS}
DNS = {"ports": [{"port": 53, "protocol": "UDP"}]}
API = {"ports": [{"port": 6443}]}


def policy(*rules, name="deny", kind="Egress", labels=None):
    spec = {"podSelector": {"matchLabels": labels}, "policyTypes": [kind], kind.lower(): rules}
    return {"metadata": {"name": name}, "spec": spec}


def to_block(cidr, *excepted):
    return {"to": [{"ipBlock": {"cidr": cidr, "except": excepted}}]}


def to_namespace(name):
    return {"to": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}}}]}


def missing(*policies, pods=WAITING, api_server=API_SERVER):
    """Return the ports and addresses that the missing rules name."""
    found = find_missing_rules(Network(policies, pods, api_server))
    return " ".join(number for each in found for number in re.findall(r"\d[\d.]*", str(each)))


def diagnosed(network, pods=WAITING, **others):
    snapshot = seen(pods, **others)
    return diagnosis_of(replace(snapshot, releases=(replace(snapshot.releases[0], network=network),))).findings


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ([], "7400 7480 53 6443 192.0.2.1 192.0.2.2"),
        ([MEMBERS, DNS, API], ""),
        ([DNS, API], "7400 7480"),
        ([MEMBERS | {"ports": [{"port": 7400}]}, DNS, API], "7480"),
        ([{"to": [{"podSelector": {"matchLabels": {"app": "database"}}}]}, DNS, API], "7400 7480"),
        ([MEMBERS, {"ports": [{"port": 53}]}, API], "53"),
        ([MEMBERS, to_namespace("mail"), API], "53"),
        ([MEMBERS, to_namespace("kube-system"), API], ""),
        ([MEMBERS, DNS, {"ports": [{"port": 443}]}], "6443 192.0.2.1 192.0.2.2"),
        ([MEMBERS, DNS, to_namespace("default")], "6443 192.0.2.1 192.0.2.2"),
        ([MEMBERS, DNS, to_block("::/0")], "6443 192.0.2.1 192.0.2.2"),
        ([MEMBERS, DNS, to_block("192.0.2.0/24", "192.0.2.2/32")], "6443 192.0.2.2"),
        ([to_block("0.0.0.0/0")], ""),
    ],
)
def test_only_the_missing_egress_rules_are_named(rules, expected):
    assert missing(policy(*rules)) == expected


def test_rules_of_several_policies_add_up():
    deny = policy(kind="Ingress")
    assert (missing(deny), missing(deny, policy({"from": OWN_PODS}, kind="Ingress"))) == ("7400 7480", "")


def test_policy_of_other_pods_is_not_blamed():
    [found] = find_missing_rules(Network([policy(), policy({}, name="mail", labels={"app": "mail"})], WAITING))
    assert found.policies == ["deny"]


def test_single_member_needs_no_rule_for_other_members():
    assert missing(policy(DNS, API), pods=WAITING[:1]) == ""


def test_usual_ports_stand_in_for_an_unknown_api_server():
    assert missing(policy(MEMBERS, DNS, API), api_server=None) == ""
    assert missing(policy(MEMBERS, DNS), api_server=None) == "443 6443"


def test_numbers_and_names_of_the_ports_come_from_the_pods():
    agent = {"env": [{"name": "RAFTQ_RAFT_PORT", "value": "9400"}], "ports": [{"containerPort": 7480, "name": "api"}]}
    pods = [each | {"spec": {"containers": [agent]}} for each in WAITING]
    assert missing(policy(DNS, API, {"ports": [{"port": "api"}]}), pods=pods) == "9400"


def with_sidecar(sidecar, kind="containers"):
    return [each | {"spec": {"containers": []} | {kind: [sidecar]}} for each in WAITING]


def in_ambient_mode(pods):
    annotations = {"ambient.istio.io/redirection": "enabled"}
    return [each | {"metadata": each["metadata"] | {"annotations": annotations}} for each in pods]


ORIGINAL_PORTS = {"ports": [{"port": 7400}, {"port": 7480}]}
LINKERD = {
    "name": "linkerd-proxy",
    "ports": [{"name": "linkerd-admin", "containerPort": 4191}, {"name": "linkerd-proxy", "containerPort": 4143}],
    "env": [
        {"name": "LINKERD2_PROXY_DESTINATION_SVC_ADDR", "value": "linkerd-dst-headless.linkerd.svc.:8086"},
        {"name": "LINKERD2_PROXY_POLICY_SVC_ADDR", "value": "linkerd-policy.linkerd.svc.:8090"},
        {"name": "LINKERD2_PROXY_IDENTITY_SVC_ADDR", "value": "linkerd-identity-headless.linkerd.svc.:8080"},
    ],
}


@pytest.mark.parametrize("kind", ["containers", "initContainers"])
def test_linkerd_needs_its_tunnel_and_its_control_plane(kind):
    pods = with_sidecar(LINKERD, kind)
    assert missing(policy(ORIGINAL_PORTS, DNS, API), pods=pods) == "4143 8080 8086 8090"
    assert missing(policy(kind="Ingress"), pods=pods) == "7400 7480 4143"
    assert missing(policy({"ports": [{"port": 4143}]}, DNS, API, to_namespace("linkerd")), pods=pods) == ""


def test_sidecars_of_istio_need_the_original_ports_and_their_control_plane():
    pods = with_sidecar({"name": "istio-proxy", "env": [{"name": "CA_ADDR", "value": "istiod.istio-system.svc:15012"}]})
    assert missing(policy(DNS, API), pods=pods) == "7400 7480 15012"
    assert missing(policy(ORIGINAL_PORTS, DNS, API, {"ports": [{"port": 15012}]}), pods=pods) == ""


def test_ambient_mode_needs_its_tunnel_and_the_address_of_its_probes():
    pods, members = in_ambient_mode(WAITING), {"from": OWN_PODS}
    assert missing(policy(members | ORIGINAL_PORTS, kind="Ingress"), pods=pods) == "15008 169.254.7.127"
    probes = {"from": [{"ipBlock": {"cidr": "169.254.7.127/32"}}]}
    assert missing(policy(members | {"ports": [{"port": 15008}]}, probes, kind="Ingress"), pods=pods) == ""


def test_probes_of_a_ready_pod_need_no_rule():
    ready = WAITING[0] | {"status": {"conditions": [{"type": "Ready", "status": "True"}]}}
    assert missing(policy(kind="Ingress"), pods=in_ambient_mode([ready])) == ""


def test_pod_outside_the_mesh_is_reached_on_the_original_ports():
    pods = [*in_ambient_mode(WAITING[:1]), WAITING[1]]
    assert missing(policy(ORIGINAL_PORTS, DNS, API), pods=pods) == ""


def test_policy_is_blamed_instead_of_dns():
    logs = {f"raftq-{number}": log_markers.DISCOVERY_FAILED for number in range(3)}
    cause, symptom = diagnosed(Network([policy()], WAITING), logs=logs)
    assert (cause.state, cause.check, symptom.check) == (Severity.ERROR, "network", "ready")
    assert "NetworkPolicy deny" in cause.found
    assert advised_values(cause.advice) == {"networkPolicy": {"egress": {"enabled": True}}}
    assert "clusterDomain" not in symptom.advice


def test_members_that_a_later_policy_isolates_get_the_values_of_the_charts_policy():
    pods = [ready_pod(number) for number in range(3)]
    assert not diagnosed(Network([], pods), pods)
    [found] = diagnosed(Network([policy(kind="Ingress")], pods), pods)
    assert advised_values(found.advice) == {"networkPolicy": {"enabled": True, "allowExternal": False}}


def test_missing_rule_hides_no_other_cause():
    found = diagnosed(Network([policy()], WAITING), logs={"raftq-0": log_markers.ROLE_MISSING})
    assert [each.check for each in found] == ["network", "rights"]


def test_missing_rule_is_a_warning_while_the_agents_are_ready():
    pods = [ready_pod(0)]
    assert [each.state for each in diagnosed(Network([policy()], pods), pods)] == [Severity.WARNING]


def test_unreadable_policies_are_a_possible_cause_only_while_an_agent_waits():
    assert (diagnosed(None)[0].check, diagnosed(None, [ready_pod(0)])) == ("network", ())


@pytest.mark.parametrize(
    ("rule", "labels", "is_reported"),
    [({}, None, True), ({"from": OWN_PODS}, None, False), ({}, {"app": "database"}, False)],
    ids=["open", "members only", "other pods"],
)
def test_policy_that_the_charts_open_policy_defeats_is_reported(rule, labels, is_reported):
    own = policy(rule, name="raftq", kind="Ingress", labels=LABELS)
    own["metadata"]["labels"] = LABELS
    pods = [ready_pod(number) for number in range(3)]
    findings = diagnosed(Network([own, policy(kind="Ingress", labels=labels)], pods, API_SERVER), pods)
    assert ["deny" in each.found and each.state is Severity.WARNING for each in findings] == [True] * is_reported


def test_policy_that_admits_everyone_is_not_reported_as_defeated():
    own = policy({}, name="raftq", kind="Ingress", labels=LABELS)
    own["metadata"]["labels"] = LABELS
    pods = [ready_pod(number) for number in range(3)]
    assert not diagnosed(Network([own, policy({}, kind="Ingress")], pods, API_SERVER), pods)
