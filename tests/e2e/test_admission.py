"""Admission policies: what a compromised agent cannot do with its rights.

All writes are tried as dry runs, which pass admission but change nothing. The policies get names of their own, and
apply to the namespace of this test alone.
"""

import json
import ssl
import time
from base64 import b64decode
from collections.abc import Iterator
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
import yaml

from tests.support.cluster.cluster_access import MANIFESTS, kubectl
from tests.support.cluster.raftq_release import DIRECT, NAME, Release
from tests.support.waiting import eventually

VALUES = ("--set", "leaderServices.enabled=true")
WRITER, PEER = f"{NAME}-1", f"{NAME}-2"


@pytest.fixture(scope="module", autouse=True)
def policies(own_namespace: str) -> Iterator[None]:
    """Before the release is installed, so that its agents do everything under them."""
    text = (MANIFESTS / "admission.yaml").read_text()
    objects = [each for each in yaml.safe_load_all(text) if each]
    for each in objects:
        each["metadata"]["name"] += f".{own_namespace}"
        if each["kind"] == "ValidatingAdmissionPolicyBinding":
            each["spec"]["policyName"] += f".{own_namespace}"
            labels = {"kubernetes.io/metadata.name": own_namespace}
            each["spec"]["matchResources"] = {"namespaceSelector": {"matchLabels": labels}}
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    kubectl("apply", "--filename", "-", feed=manifest)
    try:
        yield
    finally:
        kubectl("delete", "--filename", "-", "--wait=false", feed=manifest)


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

    def denial(self, resource: str, name: str, patch: dict[str, Any] | None, kind: str = "merge") -> str:
        """Message of the policy that rejects a patch, or nothing if it is accepted. `None`: deletes the object."""
        group = "apis/discovery.k8s.io/v1" if resource == "endpointslices" else "api/v1"
        headers = {"Authorization": f"Bearer {self._token}"}
        url = f"{self._url}/{group}/namespaces/{self._namespace}/{resource}/{name}?dryRun=All"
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
            return message
        return ""


@pytest.fixture(scope="module")
def writer(installed: Release) -> AgentAccount:
    """When the agents have written the terms and the direct route that the tests try to change."""
    installed.wait_settled()
    return AgentAccount(installed, WRITER)


def metadata(**fields: dict[str, str | None]) -> dict[str, Any]:
    return {"metadata": fields}


IMAGE = {"spec": {"containers": [{"name": "agent", "image": "registry.example/other:1"}]}}
OWNER = {"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "00000000-0000-0000-0000-000000000000"}


@pytest.mark.parametrize("pod", [WRITER, PEER])
@pytest.mark.parametrize(
    ("patch", "message"),
    [
        (IMAGE, "nothing of a pod but"),
        ({"metadata": {"finalizers": ["example.com/blocks-deletion"]}}, "nothing of a pod but"),
        ({"metadata": {"ownerReferences": [OWNER]}}, "nothing of a pod but"),
        (metadata(labels={"app.kubernetes.io/instance": "other"}), "no label of a pod but"),
        (metadata(labels={"app.kubernetes.io/instance": None}), "no label of a pod but"),
        (metadata(labels={"added": "yes"}), "no label of a pod but"),
        (metadata(annotations={"added": "yes"}), "no annotations of a pod but"),
        (metadata(labels={"role": "follower"}, annotations={"raftq.io/term": "0"}), "never decreases"),
        (metadata(labels={"role": "follower"}, annotations={"raftq.io/term": None}), "never decreases"),
        (metadata(labels={"role": "follower"}, annotations={"raftq.io/term": "many"}), "never decreases"),
    ],
    ids=str,
)
def test_agent_changes_no_pod_beyond_role_and_term(
    writer: AgentAccount, pod: str, patch: dict[str, Any], message: str
) -> None:
    assert message in writer.denial("pods", pod, patch, "strategic-merge")


def test_agent_labels_no_pod_as_leader_but_its_own(writer: AgentAccount) -> None:
    leader = metadata(labels={"role": "leader"}, annotations={"raftq.io/term": "1000"})
    assert "labels no pod as leader but its own" in writer.denial("pods", PEER, leader)
    assert writer.denial("pods", WRITER, leader) == ""


def test_agent_fences_other_pods(writer: AgentAccount) -> None:
    fence = metadata(labels={"role": "follower"}, annotations={"raftq.io/term": "1000", "raftq.io/cluster": "c"})
    assert writer.denial("pods", PEER, fence) == ""


@pytest.mark.parametrize("broken", ["many", str(1 << 40)])
def test_agent_corrects_a_term_that_no_agent_wrote(release: Release, broken: str) -> None:
    release.kubectl("annotate", "pod", PEER, "--overwrite", f"raftq.io/term={broken}")

    def corrected() -> bool:
        return bool(release.get("pod", PEER)["metadata"]["annotations"]["raftq.io/term"] != broken)

    eventually(corrected, "another term", 30)
    release.wait_settled()


@pytest.mark.parametrize("value", [None, "", "b3RoZXI="])
@pytest.mark.parametrize("key", ["secret", "token"])
def test_agent_does_not_replace_values_of_the_secret(writer: AgentAccount, key: str, value: str | None) -> None:
    assert "only adds what the Secret lacks" in writer.denial("secrets", f"{NAME}-auth", {"data": {key: value}})


@pytest.mark.parametrize("data", [{"cluster": None}, {"term": "0"}, {"term": None}], ids=str)
def test_agent_does_not_weaken_the_bootstrap_record(writer: AgentAccount, data: dict[str, str | None]) -> None:
    assert "does not remove the record" in writer.denial("configmaps", f"{NAME}-bootstrap", {"data": data})


@pytest.mark.parametrize(("target", "accepted"), [(WRITER, True), (PEER, False), (None, False)])
def test_agent_routes_clients_to_no_pod_but_its_own(
    installed: Release, writer: AgentAccount, target: str | None, accepted: bool
) -> None:
    endpoint: dict[str, Any] = {"addresses": ["192.0.2.1"]}
    if target:
        uid = installed.get("pod", target)["metadata"]["uid"]
        endpoint["targetRef"] = {"kind": "Pod", "name": target, "uid": uid}
    said = writer.denial("endpointslices", f"{DIRECT}-ipv4", {"endpoints": [endpoint]})
    assert (said == "") == accepted
    assert accepted or "to no pod but its own" in said


def test_term_of_the_direct_route_never_decreases(writer: AgentAccount) -> None:
    older = metadata(annotations={"raftq.io/term": "0"})
    assert "never decreases" in writer.denial("endpointslices", f"{DIRECT}-ipv4", older | {"endpoints": []})


@pytest.mark.parametrize(
    ("service", "message"),
    [
        ("orders-leader", ""),
        ("orders", "Services whose names end in -leader"),
        ("orders-leader-headless", "Services whose names end in -leader"),
        (f"{NAME}-leader", "Services of its own release"),
        (DIRECT, "Services of its own release"),
    ],
)
def test_agent_routes_no_services_but_leader_services(writer: AgentAccount, service: str, message: str) -> None:
    name = f"{service}-raftq-ipv4"
    labels = {"kubernetes.io/service-name": service, "endpointslice.kubernetes.io/managed-by": "raftq"}
    new = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": {"name": name, "labels": labels}}
    said = writer.denial("endpointslices", name, {**new, "addressType": "IPv4", "endpoints": []}, "apply")
    assert message in said
    assert bool(said) == bool(message)


@pytest.fixture(scope="module")
def foreign_slice(installed: Release) -> str:
    """EndpointSlice that Kubernetes writes, under the policies, for a Service that agents may route."""
    installed.kubectl("create", "service", "clusterip", "orders-leader", "--tcp=80")
    selector = "--selector=kubernetes.io/service-name=orders-leader"
    return eventually(
        lambda: installed.kubectl("get", "endpointslices", selector, "--output=name").strip().rpartition("/")[2],
        "an EndpointSlice of Kubernetes",
        30,
    )


@pytest.mark.parametrize("patch", [{"endpoints": []}, metadata(labels={"added": "yes"}), None], ids=str)
def test_agent_changes_no_endpoint_slice_of_kubernetes(
    writer: AgentAccount, foreign_slice: str, patch: dict[str, Any] | None
) -> None:
    assert "of another controller" in writer.denial("endpointslices", foreign_slice, patch)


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
    assert eventually(lambda: release.kubectl(*slices, pods), "a pod behind orders-leader", 30) in release.members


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
    assert eventually(data_after_sync, "the values of before", 180, every_s=1) == before


def test_leadership_moves_under_the_policies(release: Release) -> None:
    before = release.wait_settled()
    release.kubectl("delete", "pod", before.name, "--wait=false")
    release.wait_elected(before, 20)
    release.wait_settled(60)
