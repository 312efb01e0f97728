"""Each check of `raftq adopt` refuses, warns or stays silent, as the manifest and its neighbors require."""

from copy import replace
from decimal import Decimal

import pytest

from raftq_k8s.cli.optional.adopt.checks.proposal import ProposedAdoption
from raftq_k8s.cli.optional.adopt.injection import AgentsInfo, find_container
from raftq_k8s.cli.optional.adopt.plan import WorkloadSnapshot
from raftq_k8s.cli.optional.adopt.preflight import run_checks
from raftq_k8s.kube.rules.label_selectors import selects
from raftq_k8s.kube.rules.quantities import parse_quantity
from tests.support.cli.listed_deployments import (
    LAST_APPLIED,
    LIVENESS,
    autoscaler,
    budget,
    claim,
    container,
    deployment,
    leader_service,
    service,
)
from tests.support.cli.listed_neighbors import ROUTED, node, nodes, pod_of, policy, quota, replica_set, running

AGENTS = AgentsInfo("http://raftq.raftq:7480", "localhost/raftq:0.3.0")
WEB = {"ports": [{"name": "web", "containerPort": 8080}]}
HOST_PORT = container(ports=[{"containerPort": 5514, "hostPort": 5514}])
HOSTNAME, ZONE = "kubernetes.io/hostname", "topology.kubernetes.io/zone"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PVC = {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "jobs-data"}}]}
TAINT = {"key": "dedicated", "value": "db", "effect": "NoSchedule"}
DNS = {"ports": [{"port": 53, "protocol": "UDP"}]}
IN_RAFTQ = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "raftq"}}}


def checked(found=None, agents=AGENTS, **beside):
    """Run all checks, and leave out the warnings that every Deployment with these containers gets."""
    found = found or deployment()
    snapshot = WorkloadSnapshot(deployment=found, **beside)
    result = run_checks(
        ProposedAdoption(found=snapshot, original=found, container=find_container(found, "jobs"), agents=agents)
    )
    usual = ("set image", "These containers")
    return result._replace(warnings=tuple(each for each in result.warnings if not any(map(each.count, usual))))


def outcome(result, named=""):
    """Return what the checks decided. Each message must contain `named`."""
    assert all(named in each for each in (*result.refusals, *result.warnings))
    kinds = ["refusal"] * len(result.refusals) + ["warning"] * len(result.warnings)
    return " ".join(kinds + ["no-surge"] * (not result.has_room_for_surge))


def apart(key, app="jobs", **fields):
    term = {"topologyKey": key, "labelSelector": {"matchLabels": {"app": app}}, **fields}
    return deployment(pod={"affinity": {"podAntiAffinity": {REQUIRED: [term]}}})


def on_nodes(key, *values):
    terms = [{"matchExpressions": [{"key": key, "operator": "In", "values": [*values]}]}]
    return deployment(HOST_PORT, pod={"affinity": {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": terms}}}})


def targeting(port):
    return service() | {"spec": {"selector": {"app": "jobs"}, "ports": [{"port": 80, "targetPort": port}]}}


@pytest.mark.parametrize(
    ("found", "named"),
    [
        (deployment(replicas=3), "3 pods"),
        (deployment(replicas=0), "scaled to 0"),
        (deployment(container(lifecycle={"preStop": {"sleep": {"seconds": 3}}})), "preStop"),
        (deployment(container(lifecycle={"stopSignal": "SIGKILL"})), "SIGKILL"),
        (deployment(pod={"volumes": [{"name": "cache", "hostPath": {"path": "/x"}}]}), "cache"),
        (deployment(container(resources={"limits": {"memory": "64Mi"}})), "64Mi"),
        (deployment(container(livenessProbe={"grpc": {"port": 9000}})), "gRPC"),
        (deployment(metadata={"name": "j" * 53}), "52"),
        (deployment(metadata={"annotations": {LAST_APPLIED: "{}"}}), "raftq adopt shop/jobs --print"),
    ],
)
def test_side_effect_gets_a_warning(found, named):
    assert outcome(checked(found), named) == "warning"


@pytest.mark.parametrize(
    "found",
    [
        deployment(metadata={"name": "j" * 52}),
        deployment(container(lifecycle={"stopSignal": "SIGQUIT"})),
        deployment(container(volumeMounts=[{"name": "data", "mountPath": "/raftq-data"}])),
        deployment(container(livenessProbe=LIVENESS, **WEB)),
    ],
)
def test_harmless_manifest_gets_no_warning(found):
    assert outcome(checked(found)) == ""


@pytest.mark.parametrize(
    ("found", "named"),
    [
        (deployment(container(), container("raftq")), "container named raftq"),
        (deployment(pod={"initContainers": [container("raftq")]}), "container named raftq"),
        (deployment(container(volumeMounts=[{"name": "data", "mountPath": "/raftq/"}])), "/raftq"),
        (deployment(pod={"nodeSelector": {"kubernetes.io/os": "windows"}}), "Linux"),
    ],
)
def test_pod_that_cannot_take_the_wrapper_is_refused(found, named):
    assert outcome(checked(found), named) == "refusal"


def test_hook_of_unknown_duration_is_named_with_the_option_to_set():
    _, told = checked(deployment(container(lifecycle={"preStop": {"exec": {"command": ["/drain"]}}}))).warnings
    assert all(value in told for value in ("preStop", "--stop-timeout", "30"))


@pytest.mark.parametrize(("name", "expected"), [("SIGQUIT", ""), ("SIGKILL", "warning")])
def test_only_a_stop_signal_that_the_wrapper_rejects_gets_a_warning(name, expected):
    assert outcome(checked(deployment(container(lifecycle={"stopSignal": name}))), name) == expected


@pytest.mark.parametrize(("ca", "expected"), [(None, "warning"), ("PEM", "")])
def test_agents_without_a_ca_get_a_warning(ca, expected):
    assert outcome(checked(agents=AgentsInfo("https://a", "i", ca=ca)), "--ca-configmap") == expected


@pytest.mark.parametrize(
    ("found", "listed", "expected"),
    [
        (deployment(HOST_PORT), nodes(1), "refusal"),
        (deployment(HOST_PORT), nodes(2), "warning no-surge"),
        (deployment(HOST_PORT), nodes(3), ""),
        (deployment(HOST_PORT), [], "warning no-surge"),
        (deployment(HOST_PORT), [*nodes(2), node("db", taints=[TAINT])], "warning no-surge"),
        (deployment(HOST_PORT, pod={"tolerations": [TAINT]}), [*nodes(2), node("db", taints=[TAINT])], ""),
        (deployment(HOST_PORT, pod={"nodeSelector": {HOSTNAME: "a"}}), [], "refusal"),
        (deployment(HOST_PORT, pod={"nodeSelector": {ZONE: "b"}}), [*nodes(3), node("b", {ZONE: "b"})], "refusal"),
        (deployment(pod={"nodeSelector": {HOSTNAME: "a"}}), [], ""),
        (deployment(pod={"hostNetwork": True}), nodes(1), "warning"),
        (deployment(container(**WEB), pod={"hostNetwork": True}), nodes(1), "refusal warning"),
        (on_nodes(HOSTNAME, "a"), [], "refusal"),
        (on_nodes(HOSTNAME, "a", "b", "c"), [], ""),
        (on_nodes(ZONE, "b"), [*nodes(3), node("b", {ZONE: "b"})], "refusal"),
        (apart(HOSTNAME), nodes(2), "warning no-surge"),
        (apart(HOSTNAME, matchLabelKeys=["pod-template-hash"]), nodes(2), ""),
        (apart(HOSTNAME, app="db"), nodes(1), ""),
        (apart(HOSTNAME, namespaces=["other"]), nodes(1), ""),
        (apart(ZONE), nodes(3, {ZONE: "a"}), "refusal"),
        (apart(ZONE), nodes(3), ""),
    ],
)
def test_nodes_limit_the_pods_that_must_be_apart(found, listed, expected):
    assert outcome(checked(found, nodes=listed), "node") == expected


@pytest.mark.parametrize(
    ("limit", "expected"),
    [
        (quota("pods", hard="1", used="1"), "refusal"),
        (quota("pods", hard="2", used="1"), "warning no-surge"),
        (quota("pods", hard="3", used="1"), ""),
        (quota("count/pods", hard="10", used="10"), "refusal"),
        (quota("cpu", hard="1", used="900m"), "warning no-surge"),
        (quota("requests.memory", hard="0.5Gi", used="256Mi"), "warning no-surge"),
        (quota("limits.memory", hard="511Mi", used="256Mi"), "refusal"),
        (quota("secrets", hard="1", used="1"), ""),
        (quota("pods", hard="1", used="1", scopes=["NotBestEffort"]), "refusal"),
        (quota("pods", hard="0", used="0", scopes=["Terminating"]), ""),
        (quota("pods", hard="0", used="0", scopes=["PriorityClass"]), ""),
    ],
)
def test_quota_counts_what_the_current_pod_will_free(limit, expected):
    assert outcome(checked(quotas=[limit], **running()), "ResourceQuota team") == expected


def test_containers_that_also_run_in_the_standby_are_named():
    found = deployment(container(), container(name="web"), pod={"initContainers": [{"name": "migrate"}]})
    proposal = ProposedAdoption(
        found=WorkloadSnapshot(deployment=found), original=found, container=find_container(found, "jobs"), agents=AGENTS
    )
    assert any("web, migrate" in each for each in run_checks(proposal).warnings)


def test_quota_counts_the_sidecar_that_admission_adds():
    beside = running(deployment(container(), container("proxy")))
    assert outcome(checked(quotas=[quota("cpu", hard="300m", used="200m")], **beside)) == "refusal"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ({"iscsi": {"lun": 0}}, "refusal"),
        ({"iscsi": {"lun": 0, "readOnly": True}}, ""),
        ({"awsElasticBlockStore": {"readOnly": True}}, "refusal"),
        ({"nfs": {"path": "/"}}, ""),
    ],
)
def test_disk_that_only_one_node_can_write_is_refused(source, expected):
    assert outcome(checked(deployment(pod={"volumes": [{"name": "state", **source}]})), "state") == expected


@pytest.mark.parametrize(
    ("pod", "expected"),
    [
        ({"dnsPolicy": "Default"}, "refusal"),
        ({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["192.0.2.1"]}}, "refusal"),
        ({"dnsPolicy": "None", "dnsConfig": {"searches": ["svc.cluster.local"]}}, "warning"),
        ({"dnsPolicy": "Default", "hostAliases": [{"ip": "192.0.2.1", "hostnames": ["raftq.raftq"]}]}, ""),
    ],
)
def test_dns_policy_must_resolve_the_agents(pod, expected):
    assert outcome(checked(deployment(pod=pod)), "dnsPolicy") == expected


def test_public_name_of_the_agents_needs_no_cluster_dns():
    agents = replace(AGENTS, server="https://raftq.example.org:7480", service=AGENTS.server, ca="PEM")
    assert outcome(checked(deployment(pod={"dnsPolicy": "Default"}), agents)) == ""


@pytest.mark.parametrize(
    ("policies", "expected"),
    [
        ([policy()], "refusal refusal"),
        ([policy({})], ""),
        ([policy(app="web")], ""),
        ([policy(kind="Ingress")], ""),
        ([policy(DNS, {"ports": [{"port": 6379}]})], "refusal"),
        ([policy(DNS, {"to": [{"podSelector": {}}]})], "refusal"),
        ([policy(DNS, {"ports": [{"port": 7480, "protocol": "UDP"}]})], "refusal"),
        ([policy({"ports": [{"port": 7480}]})], "refusal"),
        ([policy(DNS), policy({"to": [IN_RAFTQ], "ports": [{"port": "http"}]})], ""),
        ([policy(DNS, {"ports": [{"port": 7000, "endPort": 8000}]})], ""),
        ([policy(DNS, {"to": [{"namespaceSelector": {"matchLabels": {"team": "platform"}}}]})], "warning"),
        ([policy(DNS, {"to": [{"ipBlock": {"cidr": "0.0.0.0/0"}}]})], "warning"),
    ],
)
def test_egress_policies_must_allow_dns_and_the_agents(policies, expected):
    assert outcome(checked(policies=policies), "NetworkPolicy egress") == expected


@pytest.mark.parametrize(("name", "expected"), [("http", "refusal"), ("raftq-http", "")])
def test_egress_rule_needs_the_port_name_that_the_agents_have(name, expected):
    policies = [policy(DNS, {"ports": [{"port": name}]})]
    assert outcome(checked(agents=replace(AGENTS, port_name="raftq-http"), policies=policies)) == expected


@pytest.mark.parametrize(("secret", "expected"), [("other", "warning"), ("mirror", "")])
def test_pull_secret_of_the_agents_is_named_unless_the_pod_has_it(secret, expected):
    beside = running(deployment(pod={"imagePullSecrets": [{"name": secret}]}))  # as from the service account
    assert outcome(checked(agents=replace(AGENTS, pull_secrets=("mirror",)), **beside), "mirror") == expected


@pytest.mark.parametrize(
    ("kind", "program", "expected"),
    [
        ("Rollout", container(), "refusal"),
        ("Rollout", container(image="mirror/jobs:0", command=["earlier"]), "refusal"),
        ("StatefulSet", container(), "refusal"),
        (None, container(), "refusal"),
        ("Job", container(command=["migrate"]), "warning"),
        ("Deployment", container(), "warning"),
        ("Deployment", container(command=["web"]), ""),
    ],
)
def test_pod_of_another_owner_is_refused_if_it_runs_the_program(kind, program, expected):
    owner = kind and {"kind": kind, "name": "other", "uid": "o-1"}
    replica_sets = [replica_set("other-1", owner)] if kind in ("Rollout", "Deployment") else []
    owner = {"kind": "ReplicaSet", "name": "other-1", "uid": "other-1"} if replica_sets else owner
    pods = [pod_of(deployment(program), "other-1-a", owner)]
    assert outcome(checked(pods=pods, replica_sets=replica_sets), f"{kind or 'pod'} other") == expected


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"readinessProbe": {"tcpSocket": {"port": 8080}}}, "refusal"),
        ({"lifecycle": {"postStart": {"httpGet": {"port": 8080}}}}, "refusal"),
        ({"livenessProbe": {"exec": {"command": ["curl", "localhost:8080"]}}}, "warning"),
        ({"readinessProbe": {"tcpSocket": {"port": 8080, "host": "db"}}}, ""),
        ({"readinessProbe": {"tcpSocket": {"port": 9090}}}, ""),
    ],
)
def test_other_container_must_not_wait_for_the_program(fields, expected):
    assert outcome(checked(deployment(container(**WEB), container("exporter", **fields))), "exporter") == expected


def test_post_start_hook_of_the_program_gets_a_warning():
    found = deployment(container(lifecycle={"postStart": {"exec": {"command": ["/wait"]}}}))
    assert outcome(checked(found), "postStart") == "warning"


@pytest.mark.parametrize(
    ("own", "other", "target", "expected"),
    [
        ({}, WEB, 8080, "warning"),
        ({}, WEB, "web", "warning"),
        ({}, {"readinessProbe": {"httpGet": {"port": 8080}}}, 8080, "warning"),
        ({}, {}, 8080, "refusal"),
        (WEB, {}, 8080, "refusal"),
        (WEB, {}, "web", "refusal"),
    ],
)
def test_service_is_an_obstacle_only_if_its_port_may_be_the_programs(own, other, target, expected):
    found = deployment(container(**own), container("web", **other))
    assert outcome(checked(found, services=[targeting(target)]), "Service jobs") == expected


@pytest.mark.parametrize(
    ("follow", "beside", "expected", "named"),
    [
        ("", running() | {"routes": [ROUTED]}, "warning", ""),
        ("", running(), "refusal warning", "leaderServices"),
        ("", running() | {"routes": [replace(ROUTED, endpoints=None)]}, "refusal warning", "leaderServices"),
        ("", {}, "warning warning", "leaderServices"),
        ("", running() | {"unreadable": {"EndpointSlice"}}, "warning warning", "leaderServices"),
        ("election/jobs", running(), "warning warning", "leaderServices"),
        ("election/other", running() | {"routes": [ROUTED]}, "refusal warning", "election/other"),
        ("lease/jobs", running(), "warning warning", "lease/jobs"),
        ("http:80/health", running(), "warning warning", "http:80/health"),
    ],
)
def test_leader_service_counts_only_if_the_agents_route_it(follow, beside, expected, named):
    result = checked(services=[service(), leader_service(**{"raftq.io/follow": follow})], **beside)
    assert outcome(result, "jobs-leader") == expected
    assert named in (*result.refusals, *result.warnings[::-1])[0]


def test_ingress_of_the_old_service_is_named():
    def ingress(name, backend):
        paths = [{"backend": {"service": {"name": backend}}}]
        return {"metadata": {"name": name}, "spec": {"rules": [{"host": "a"}, {"http": {"paths": paths}}]}}

    ingresses = [ingress("webhooks", "jobs"), ingress("moved", "jobs-leader")]
    (told,) = checked(services=[service(), leader_service()], routes=[ROUTED], ingresses=ingresses).warnings
    assert ("webhooks" in told, "moved" in told) == (True, False)


@pytest.mark.parametrize(
    ("beside", "named"),
    [
        ({"autoscalers": [autoscaler(maxReplicas=1)]}, "maxReplicas to 2"),
        ({"autoscalers": [autoscaler(minReplicas=1)]}, "minReplicas to 2"),
        ({"budgets": [budget(minAvailable=2)]}, "kubectl drain"),
        ({"budgets": [budget(minAvailable="100%")]}, "kubectl drain"),
        ({"budgets": [budget(maxUnavailable=0)]}, "kubectl drain"),
        ({"services": [service() | {"spec": {"selector": {"app": "jobs"}}}]}, "no ports"),
        ({"unreadable": {"NetworkPolicy", "ResourceQuota"}}, "NetworkPolicy"),
        ({"found": deployment(pod=PVC), "unreadable": {"PersistentVolumeClaim"}}, "jobs-data"),
    ],
)
def test_neighbor_gets_a_warning(beside, named):
    assert outcome(checked(**beside), named) == "warning"


@pytest.mark.parametrize(
    "beside",
    [
        {"autoscalers": [autoscaler(minReplicas=2)]},
        {"budgets": [budget(minAvailable=1)]},
        {"budgets": [budget(maxUnavailable="50%")]},
        {"budgets": [budget(maxUnavailable=0, selector={"matchLabels": {"app": "web"}})]},
        {"claims": [claim("ReadWriteOnce")]},
        {"unreadable": {"Node", "PersistentVolumeClaim", "Ingress", "EndpointSlice"}},
        running(),
    ],
)
def test_harmless_neighbor_gets_no_warning(beside):
    assert outcome(checked(**beside)) == ""


@pytest.mark.parametrize(
    ("expression", "matches"),
    [
        ({"key": "app", "operator": "In", "values": ["jobs"]}, True),
        ({"key": "app", "operator": "NotIn", "values": ["jobs"]}, False),
        ({"key": "app", "operator": "Exists"}, True),
        ({"key": "app", "operator": "DoesNotExist"}, False),
        ({"key": "cores", "operator": "Gt", "values": ["4"]}, True),
        ({"key": "app", "operator": "Lt", "values": ["4"]}, False),
    ],
)
def test_selector_may_have_expressions(expression, matches):
    assert selects({"matchExpressions": [expression]}, {"app": "jobs", "cores": "16"}) == matches


def test_quantities_are_parsed_with_their_suffix():
    quantities = {"2": 2, "100m": Decimal("0.1"), "1k": 1000, "1.5Ki": 1536, "1e3": 1000, "1E": 10**18}
    assert {text: parse_quantity(text) for text in quantities} == quantities


@pytest.mark.parametrize("has_trials", [True, False])
def test_outage_of_another_containers_service_lasts_for_a_trial_only_if_there_are_trials(has_trials):
    ports = [{"port": 80, "targetPort": "web"}]
    web = service() | {"spec": service()["spec"] | {"ports": ports}}
    found = deployment(container(), container(name="web", **WEB), pod={"hostNetwork": not has_trials})
    result = checked(found, services=[web], nodes=nodes(1))
    (outage,) = [each for each in result.warnings if "neither pod" in each]
    assert ("--trial" in outage) == has_trials
