"""Custom resource definitions that stand in for those of the Prometheus Operator."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from tests.support.cluster.cluster_access import CommandFailed, kubectl
from tests.support.waiting import eventually

GROUP = "monitoring.coreos.com"


def fields(**properties: Any) -> dict[str, Any]:
    """An object with these fields alone: the API drops all others."""
    return {"type": "object", "properties": properties}


def list_of(items: Any) -> dict[str, Any]:
    return {"type": "array", "items": items}


TEXT = {"type": "string"}
DURATION = {"type": "string", "pattern": "^([0-9]+(ms|[smh]))+$"}
TEXTS = {"type": "object", "additionalProperties": TEXT}
RELABELING = fields(sourceLabels=list_of(TEXT), targetLabel=TEXT, regex=TEXT, replacement=TEXT, action=TEXT)
ENDPOINT = fields(port=TEXT, path=TEXT, scheme=TEXT, interval=DURATION, relabelings=list_of(RELABELING))
RULE = fields(alert=TEXT, record=TEXT, expr=TEXT, labels=TEXTS, annotations=TEXTS, **{"for": DURATION})
SPECS = {
    "PodMonitor": fields(selector=fields(matchLabels=TEXTS), podMetricsEndpoints=list_of(ENDPOINT)),
    "PrometheusRule": fields(groups=list_of(fields(name=TEXT, rules=list_of(RULE)))),
}
"""The part of the operator's schemas that the chart uses."""


def definition(kind: str) -> dict[str, Any]:
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": fields(spec=SPECS[kind])}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{GROUP}"},
        "spec": {
            "group": GROUP,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural, "singular": kind.lower()},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }


@contextmanager
def operator_kinds() -> Iterator[None]:
    """Kinds of the Prometheus Operator. Those that the cluster has already stay."""
    names = {definition(kind)["metadata"]["name"] for kind in SPECS}
    created = []
    for kind in SPECS:
        name = definition(kind)["metadata"]["name"]
        try:
            kubectl("get", "customresourcedefinition", name)
        except CommandFailed:
            kubectl("create", "--filename", "-", feed=json.dumps(definition(kind)))
            created.append(name)
    listed = partial(kubectl, "api-resources", f"--api-group={GROUP}", "--output=name")
    eventually(lambda: names <= {*listed().split()}, "the API to list these kinds, so that helm finds them")
    try:
        yield
    finally:
        for name in created:
            kubectl("delete", "customresourcedefinition", name, "--wait=false")
