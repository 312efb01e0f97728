"""The shipped admission policies, limited to the namespace of one test."""

import json
from collections.abc import Iterator
from contextlib import contextmanager

import yaml

from tests.support.cluster.cluster_access import MANIFESTS, kubectl

POLICIES = MANIFESTS / "admission.yaml"


@contextmanager
def admission_policies(namespace: str) -> Iterator[None]:
    """Enforce the policies in `namespace`, under names that end in `.NAMESPACE`."""
    text = POLICIES.read_text()
    objects = [each for each in yaml.safe_load_all(text) if each]
    for each in objects:
        each["metadata"]["name"] += f".{namespace}"
        if each["kind"] == "ValidatingAdmissionPolicyBinding":
            each["spec"]["policyName"] += f".{namespace}"
            labels = {"kubernetes.io/metadata.name": namespace}
            each["spec"]["matchResources"] = {"namespaceSelector": {"matchLabels": labels}}
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    kubectl("apply", "--filename", "-", feed=manifest)
    try:
        yield
    finally:
        kubectl("delete", "--filename", "-", "--wait=false", feed=manifest)
