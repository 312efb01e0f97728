"""Admission policies: what a compromised agent cannot do with its rights.

All writes are tried as dry runs, which pass admission but change nothing. The policies get names of their own, and
apply to the namespaces of this test alone.
"""

import json
import ssl
import time
from base64 import b64decode
from collections.abc import Iterator
from functools import partial
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
import yaml

from tests.support import timeouts
from tests.support.cluster.admission import POLICIES, admission_policies
from tests.support.cluster.cluster_access import kubectl
from tests.support.cluster.raftq_release import DIRECT, NAME, Release
from tests.support.cluster.route_history import bridging, states
from tests.support.waiting import eventually

VALUES = ("--set", "leaderServices.enabled=true")
WRITER, PEER = f"{NAME}-1", f"{NAME}-2"
ROUTE_SLICE, BRIDGE_SLICE, UNUSED_BRIDGE_SLICE = f"{DIRECT}-ipv4", f"{NAME}-bridge-0-ipv4", f"{NAME}-bridge-15-ipv4"
SERVICE, MANAGER = "kubernetes.io/service-name", "endpointslice.kubernetes.io/managed-by"

# The validations of the policies, each as the name of its policy and its position there.
Rule = tuple[str, int]
ONLY_METADATA, ONLY_ROLE_LABEL, ONLY_OWN_ANNOTATIONS, ONLY_OWN_POD, POD_TERM = (("raftq-pods", n) for n in range(5))
SECRET_VALUES, BOOTSTRAP_RECORD = ("raftq-secrets", 0), ("raftq-bootstrap-records", 0)
ONE_POD, ONLY_OWN_ADDRESS, ONLY_OWN_STATEFULSET = (("raftq-endpointslices", n) for n in range(3))
ROUTE_TERM, ONLY_DIRECT_SERVICE, MANAGER_LABEL = (("raftq-endpointslices", n) for n in range(3, 6))
ONLY_SELECTING_SERVICES = ("raftq-bridge", 0)
ONLY_LEADER_SERVICES, ONLY_OWN_SLICES, NOT_OWN_RELEASE = (("raftq-leader-services", n) for n in range(3))


def violated_rule(response: str) -> Rule:
    """Return the validation whose message is in the API server's response."""
    [rule] = [
        (policy["metadata"]["name"], position)
        for policy in yaml.safe_load_all(POLICIES.read_text())
        if policy and policy["kind"] == "ValidatingAdmissionPolicy" and f"'{policy['metadata']['name']}." in response
        for position, validation in enumerate(policy["spec"]["validations"])
        if response.endswith(validation["message"])
    ]
    return rule


@pytest.fixture(scope="module", autouse=True)
def policies(own_namespace: str) -> Iterator[None]:
    """Before the release is installed, so that its agents do everything under them."""
    with admission_policies(own_namespace):
        yield


class AgentAccount:
    """Sends patches with the token of a pod."""

    def __init__(self, release: Release, pod: str) -> None:
        shown = json.loads(kubectl("config", "view", "--minify", "--flatten", "--output", "json"))
        cluster = shown["clusters"][0]["cluster"]
        self._url = cluster["server"]
        self._context = ssl.create_default_context(cadata=b64decode(cluster["certificate-authority-data"]).decode())
        bound = ("--bound-object-kind", "Pod", "--bound-object-name", pod)
        self._token = release.kubectl("create", "token", NAME, *bound).strip()
        self._namespace = release.namespace

    def denial(
        self, resource: str, name: str, patch: dict[str, Any] | None, kind: str = "merge", namespace: str = ""
    ) -> Rule | None:
        """Return the rule that rejects a patch, or `None` if it is accepted. The patch `None` deletes the object."""
        group = "apis/discovery.k8s.io/v1" if resource == "endpointslices" else "api/v1"
        headers = {"Authorization": f"Bearer {self._token}"}
        url = f"{self._url}/{group}/namespaces/{namespace or self._namespace}/{resource}/{name}?dryRun=All"
        if patch is None:
            request = Request(url, headers=headers, method="DELETE")
        else:
            headers["Content-Type"] = f"application/{kind}-patch+{'yaml' if kind == 'apply' else 'json'}"
            request = Request(f"{url}&fieldManager=raftq", json.dumps(patch).encode(), headers, method="PATCH")
        try:
            urlopen(request, timeout=10, context=self._context).close()
        except HTTPError as error:
            message: str = json.load(error)["message"]
            assert "ValidatingAdmissionPolicy" in message
            return violated_rule(message)
        return None


def bridge_terms(release: Release) -> dict[str, int]:
    """Return the term on the bridge's EndpointSlice of each Service."""
    listed = json.loads(release.kubectl("get", "endpointslices", f"--selector={MANAGER}=raftq", "--output=json"))
    return {
        each["labels"][SERVICE]: int(each.get("annotations", {}).get("raftq.io/term", 0))
        for each in (item["metadata"] for item in listed["items"])
        if each["name"].startswith(f"{NAME}-bridge-")
    }


@pytest.fixture(scope="module")
def writer(installed: Release) -> AgentAccount:
    """When the agents have written the terms and the EndpointSlices that the tests try to change."""
    installed.wait_settled()
    eventually(lambda: bridge_terms(installed).get(f"{NAME}-leader"), "the bridge's slice of the leader's Service")
    return AgentAccount(installed, WRITER)


def metadata(**fields: dict[str, str | None]) -> dict[str, Any]:
    return {"metadata": fields}


IMAGE = {"spec": {"containers": [{"name": "agent", "image": "registry.example/other:1"}]}}
OWNER = {"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "00000000-0000-0000-0000-000000000000"}


@pytest.mark.parametrize("pod", [WRITER, PEER])
@pytest.mark.parametrize(
    ("patch", "rule"),
    [
        (IMAGE, ONLY_METADATA),
        ({"metadata": {"finalizers": ["example.com/blocks-deletion"]}}, ONLY_METADATA),
        ({"metadata": {"ownerReferences": [OWNER]}}, ONLY_METADATA),
        (metadata(labels={"app.kubernetes.io/instance": "other"}), ONLY_ROLE_LABEL),
        (metadata(labels={"app.kubernetes.io/instance": None}), ONLY_ROLE_LABEL),
        (metadata(labels={"added": "yes"}), ONLY_ROLE_LABEL),
        (metadata(annotations={"added": "yes"}), ONLY_OWN_ANNOTATIONS),
        (metadata(labels={"role": "follower"}, annotations={"raftq.io/term": "0"}), POD_TERM),
        (metadata(labels={"role": "follower"}, annotations={"raftq.io/term": None}), POD_TERM),
        (metadata(labels={"role": "follower"}, annotations={"raftq.io/term": "many"}), POD_TERM),
    ],
    ids=str,
)
def test_agent_changes_no_pod_beyond_role_and_term(
    writer: AgentAccount, pod: str, patch: dict[str, Any], rule: Rule
) -> None:
    assert writer.denial("pods", pod, patch, "strategic-merge") == rule


def test_agent_labels_no_pod_as_leader_but_its_own(writer: AgentAccount) -> None:
    leader = metadata(labels={"role": "leader"}, annotations={"raftq.io/term": "1000"})
    assert writer.denial("pods", PEER, leader) == ONLY_OWN_POD
    assert writer.denial("pods", WRITER, leader) is None


def test_agent_fences_other_pods(writer: AgentAccount) -> None:
    fence = metadata(labels={"role": "follower"}, annotations={"raftq.io/term": "1000", "raftq.io/cluster": "c"})
    assert writer.denial("pods", PEER, fence) is None


@pytest.mark.parametrize("broken", ["many", str(1 << 40)])
def test_agent_corrects_a_term_that_no_agent_wrote(release: Release, broken: str) -> None:
    release.kubectl("annotate", "pod", PEER, "--overwrite", f"raftq.io/term={broken}")

    def corrected() -> bool:
        return bool(release.get("pod", PEER)["metadata"]["annotations"]["raftq.io/term"] != broken)

    eventually(corrected, "another term")
    release.wait_settled()


@pytest.mark.parametrize("value", [None, "", "b3RoZXI="])
@pytest.mark.parametrize("key", ["secret", "token", "read-token", "ca.crt", "ca.key"])
def test_agent_does_not_replace_values_of_the_secret(writer: AgentAccount, key: str, value: str | None) -> None:
    assert writer.denial("secrets", f"{NAME}-auth", {"data": {key: value}}) == SECRET_VALUES


@pytest.mark.parametrize("data", [{"cluster": None}, {"term": "0"}, {"term": None}], ids=str)
def test_agent_does_not_weaken_the_bootstrap_record(writer: AgentAccount, data: dict[str, str | None]) -> None:
    assert writer.denial("configmaps", f"{NAME}-bootstrap", {"data": data}) == BOOTSTRAP_RECORD


PROTECTED = [("secrets", f"{NAME}-auth", SECRET_VALUES), ("configmaps", f"{NAME}-bootstrap", BOOTSTRAP_RECORD)]


@pytest.mark.long
@pytest.mark.parametrize(("resource", "name", "rule"), PROTECTED)
def test_agent_does_not_remove_the_label_that_the_policy_matches(
    writer: AgentAccount, resource: str, name: str, rule: Rule
) -> None:
    assert writer.denial(resource, name, metadata(labels={"app.kubernetes.io/name": None})) == (rule[0], 1)


@pytest.mark.long
@pytest.mark.parametrize(("resource", "name", "rule"), PROTECTED)
@pytest.mark.parametrize("labels", [{}, {"app.kubernetes.io/name": "vault"}, {"raftq.io/sidecar": NAME}], ids=str)
def test_matching_name_restricts_only_objects_with_a_label_of_raftq(
    installed: Release, writer: AgentAccount, resource: str, name: str, rule: Rule, labels: dict[str, str]
) -> None:
    def set_labels(value: dict[str, str]) -> None:
        patch = json.dumps([{"op": "add", "path": "/metadata/labels", "value": value}])
        installed.kubectl("patch", resource, name, "--type=json", f"--patch={patch}")

    original = installed.get(resource, name)["metadata"]["labels"]
    set_labels(labels)
    try:
        assert writer.denial(resource, name, {"data": None}) == (rule if "raftq.io/sidecar" in labels else None)
    finally:
        set_labels(original)


def routed_to(release: Release, pod: str | None, **changes: str) -> dict[str, Any]:
    endpoint: dict[str, Any] = {"addresses": ["192.0.2.1"]}
    if pod:
        uid = release.get("pod", pod)["metadata"]["uid"]
        endpoint["targetRef"] = {"kind": "Pod", "namespace": release.namespace, "name": pod, "uid": uid} | changes
    return {"endpoints": [endpoint]}


def new_slice(name: str, service: str, manager: str = "raftq") -> dict[str, Any]:
    fields = {"name": name, "labels": {SERVICE: service, MANAGER: manager}}
    return {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": fields, "addressType": "IPv4"}


@pytest.mark.parametrize(("target", "rule"), [(WRITER, None), (PEER, ONLY_OWN_ADDRESS), (None, ONE_POD)])
def test_agent_puts_no_pod_but_its_own_into_the_direct_route(
    installed: Release, writer: AgentAccount, target: str | None, rule: Rule | None
) -> None:
    assert writer.denial("endpointslices", ROUTE_SLICE, routed_to(installed, target)) == rule


@pytest.mark.parametrize(
    ("target", "changes", "rule"),
    [
        pytest.param(PEER, {}, None, id="former leader"),
        pytest.param(WRITER, {}, None, id="own pod"),
        pytest.param(None, {}, ONE_POD, id="no pod"),
        pytest.param(PEER, {"name": "db-0"}, ONLY_OWN_STATEFULSET, id="other StatefulSet"),
        pytest.param(PEER, {"name": f"{NAME}-two-0"}, ONLY_OWN_STATEFULSET, id="StatefulSet with a longer name"),
        pytest.param(PEER, {"namespace": "other"}, ONLY_OWN_STATEFULSET, id="other namespace"),
        pytest.param(PEER, {"kind": "Node"}, ONLY_OWN_STATEFULSET, id="other kind"),
    ],
)
def test_agent_puts_only_pods_of_its_statefulset_into_the_bridge(
    installed: Release, writer: AgentAccount, target: str | None, changes: dict[str, str], rule: Rule | None
) -> None:
    assert writer.denial("endpointslices", BRIDGE_SLICE, routed_to(installed, target, **changes)) == rule


@pytest.mark.parametrize("name", [ROUTE_SLICE, BRIDGE_SLICE])
def test_term_of_a_slice_never_decreases(writer: AgentAccount, name: str) -> None:
    older = metadata(annotations={"raftq.io/term": "0"})
    assert writer.denial("endpointslices", name, older | {"endpoints": []}) == ROUTE_TERM


@pytest.fixture(scope="module")
def services(installed: Release) -> None:
    """Create a Service that selects the leader label, one that selects other pods, and one without a selector."""
    selectors = {"web": {"app.kubernetes.io/instance": NAME, "role": "leader"}, "db": {"app": "db"}, "external": None}
    for name, selector in selectors.items():
        spec = {"selector": selector, "ports": [{"port": 7480}]}
        service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}
        kubectl("create", "--namespace", installed.namespace, "--filename", "-", feed=json.dumps(service))


@pytest.mark.usefixtures("services")
@pytest.mark.parametrize(
    ("service", "rule"),
    [
        ("web", None),
        (f"{NAME}-leader", None),
        ("missing", None),
        ("db", ONLY_SELECTING_SERVICES),
        ("external", ONLY_SELECTING_SERVICES),
        (f"{NAME}-followers", ONLY_SELECTING_SERVICES),
        (DIRECT, ONLY_SELECTING_SERVICES),
    ],
)
def test_bridge_adds_a_pod_only_to_services_that_select_a_leader(
    installed: Release, writer: AgentAccount, service: str, rule: Rule | None
) -> None:
    own, assigned = routed_to(installed, WRITER), metadata(labels={SERVICE: service})
    created = new_slice(UNUSED_BRIDGE_SLICE, service)
    assert writer.denial("endpointslices", BRIDGE_SLICE, assigned | own) == rule
    assert writer.denial("endpointslices", UNUSED_BRIDGE_SLICE, created | own, "apply") == rule
    assert writer.denial("endpointslices", BRIDGE_SLICE, assigned | {"endpoints": []}) is None
    assert writer.denial("endpointslices", UNUSED_BRIDGE_SLICE, created, "apply") is None


@pytest.mark.usefixtures("services")
def test_agent_empties_a_slice_whose_service_no_longer_selects_a_leader(
    installed: Release, writer: AgentAccount
) -> None:
    name = f"{NAME}-bridge-99-ipv4"  # outside the pool, so that the leader does not empty it first
    stale = new_slice(name, "db") | routed_to(installed, PEER)
    kubectl("create", "--namespace", installed.namespace, "--filename", "-", feed=json.dumps(stale))
    try:
        assert writer.denial("endpointslices", name, {"endpoints": []}) is None
    finally:
        installed.kubectl("delete", "endpointslice", name)


@pytest.mark.parametrize("manager", [None, "other"])
def test_agent_publishes_no_pod_without_the_label_that_the_bridges_policy_matches(
    installed: Release, writer: AgentAccount, manager: str | None
) -> None:
    patch = metadata(labels={MANAGER: manager}) | routed_to(installed, WRITER)
    assert writer.denial("endpointslices", BRIDGE_SLICE, patch) == MANAGER_LABEL


def test_slice_of_the_direct_route_serves_no_other_service(installed: Release, writer: AgentAccount) -> None:
    patch = metadata(labels={SERVICE: "other-leader-direct"}) | routed_to(installed, WRITER)
    assert writer.denial("endpointslices", ROUTE_SLICE, patch) == ONLY_DIRECT_SERVICE


def test_agent_has_no_bridge_in_other_namespaces(installed: Release, writer: AgentAccount, shop: str) -> None:
    """The agents get the permissions that they would have if they managed the leader Services of that namespace."""
    rules = installed.get("role", f"{installed.namespace}.{NAME}-leader-services")["rules"]
    role = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": NAME}, "rules": rules}
    account = f"{installed.namespace}:{NAME}"
    kubectl("create", "--namespace", shop, "--filename", "-", feed=json.dumps(role))
    kubectl("create", "--namespace", shop, "rolebinding", NAME, f"--role={NAME}", f"--serviceaccount={account}")
    may_write = ("auth", "can-i", "patch", "endpointslices", f"--as=system:serviceaccount:{account}")
    eventually(lambda: kubectl("--namespace", shop, *may_write), "the API server to know the permissions")
    write = partial(writer.denial, "endpointslices", BRIDGE_SLICE, new_slice(BRIDGE_SLICE, "db"), "apply", shop)
    with admission_policies(shop):
        assert eventually(write, "the policies to reject the slice") == ONLY_LEADER_SERVICES


@pytest.mark.usefixtures("services")
def test_new_leader_bridges_all_services_under_the_policies(release: Release) -> None:
    former = release.wait_settled().name
    successor = PEER if former == WRITER else WRITER
    earlier = len(release.watch.slices.history)
    release.wait_transferred(successor)

    def bridged_services() -> set[str]:
        since = list(states(release.watch.slices.history))[earlier:]
        return {each.service for _, state in since for each in bridging(state) if each.endpoints[0].pod == former}

    eventually(
        lambda: bridged_services() == {"web", f"{NAME}-leader"}, "the former leader in the bridge of both Services"
    )
    release.wait_settled()


@pytest.mark.parametrize(
    ("service", "rule"),
    [
        ("orders-leader", None),
        ("orders", ONLY_LEADER_SERVICES),
        ("orders-leader-headless", ONLY_LEADER_SERVICES),
        (f"{NAME}-leader", NOT_OWN_RELEASE),
        (DIRECT, NOT_OWN_RELEASE),
    ],
)
def test_agent_routes_no_services_but_leader_services(writer: AgentAccount, service: str, rule: Rule | None) -> None:
    name = f"{service}-raftq-ipv4"
    assert writer.denial("endpointslices", name, new_slice(name, service) | {"endpoints": []}, "apply") == rule


@pytest.fixture(scope="module")
def foreign_slice(installed: Release) -> str:
    """EndpointSlice that Kubernetes writes, under the policies, for a Service that agents may route."""
    installed.kubectl("create", "service", "clusterip", "orders-leader", "--tcp=80")
    selector = "--selector=kubernetes.io/service-name=orders-leader"
    return eventually(
        lambda: installed.kubectl("get", "endpointslices", selector, "--output=name").strip().rpartition("/")[2],
        "an EndpointSlice of Kubernetes",
    )


@pytest.mark.parametrize("patch", [{"endpoints": []}, metadata(labels={"added": "yes"}), None], ids=str)
def test_agent_changes_no_endpoint_slice_of_kubernetes(
    writer: AgentAccount, foreign_slice: str, patch: dict[str, Any] | None
) -> None:
    assert writer.denial("endpointslices", foreign_slice, patch) == ONLY_OWN_SLICES


def test_people_and_accounts_with_all_rights_are_not_concerned(installed: Release, foreign_slice: str) -> None:
    account = f"{installed.namespace}:deployer"
    installed.kubectl("create", "rolebinding", "deployer", "--clusterrole=cluster-admin", f"--serviceaccount={account}")
    for user in ((), (f"--as=system:serviceaccount:{account}",)):
        installed.kubectl("annotate", "endpointslice", foreign_slice, "changed=yes", "--dry-run=server", *user)


def test_leader_service_leads_to_a_pod_under_the_policies(release: Release, foreign_slice: str) -> None:
    """As NOTES.txt says, here to a pod of the release itself."""
    release.kubectl("label", "service", "orders-leader", f"raftq.io/leader-of={NAME}")
    slices = ("get", "endpointslices", "--selector=kubernetes.io/service-name=orders-leader")
    pods = "--output=jsonpath={.items[*].endpoints[*].targetRef.name}"
    assert eventually(lambda: release.kubectl(*slices, pods), "a pod behind orders-leader") in release.members


@pytest.mark.long
def test_emptied_secret_gets_its_values_back(release: Release) -> None:
    """The kubelet shows it to an agent when it syncs the pod: at once if the pod changes, otherwise within 90 s."""

    def data() -> str:
        return release.kubectl("get", "secret", f"{NAME}-auth", "--output", "jsonpath={.data}")

    def data_after_sync() -> str:
        release.kubectl("annotate", "pod", WRITER, "--overwrite", f"changed={time.monotonic()}")
        return data()

    before = data()
    empty = ("patch", "secret", f"{NAME}-auth", "--type=merge", '--patch={"data": null}')
    assert release.kubectl(*empty, "--output=jsonpath={.data}") == ""
    assert eventually(data_after_sync, "the values of before", timeouts.RECOVERY_S, every_s=1) == before


@pytest.mark.long
def test_leadership_moves_under_the_policies(release: Release) -> None:
    before = release.wait_settled()
    release.kubectl("delete", "pod", before.name, "--wait=false")
    release.wait_elected(before)
    release.wait_settled()
