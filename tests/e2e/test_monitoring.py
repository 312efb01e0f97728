"""A release with monitoring on: the API stores what Prometheus Operator and Grafana look for, and each pod is scraped
once."""

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from deploy.monitoring.without_operator import scrape_config
from tests.support.cluster.cluster_access import Access, CommandFailed, Place, helm, kubectl
from tests.support.cluster.raftq_release import MEMBERS, NAME, Release
from tests.support.deploy.prometheus_targets import scraped
from tests.support.prerequisites import PROMETHEUS
from tests.support.waiting import eventually

VALUES = [
    word
    for value in ("podMonitor.enabled", "podMonitor.interval=15s", "prometheusRule.enabled", "grafanaDashboard.create")
    for word in ("--set", f"monitoring.{value}" if "=" in value else f"monitoring.{value}=true")
]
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
RULE = fields(alert=TEXT, expr=TEXT, labels=TEXTS, annotations=TEXTS, **{"for": DURATION})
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


@pytest.fixture(scope="module", autouse=True)
def operator_kinds(access: Access) -> Iterator[None]:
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
    yield
    for name in created:
        kubectl("delete", "customresourcedefinition", name, "--wait=false")


@pytest.mark.parametrize("kind", SPECS)
def test_api_stores_all_fields_for_the_operator(release: Release, kind: str) -> None:
    manifest = yaml.safe_load_all(helm("get", "manifest", NAME, "--namespace", release.namespace))
    [rendered] = [each for each in manifest if each and each["kind"] == kind]
    assert release.get(kind, NAME)["spec"] == rendered["spec"]


@PROMETHEUS.mark
def test_each_pod_is_scraped_once(release: Release, tmp_path: Path) -> None:
    pods = json.loads(release.kubectl("get", "pods", "--output", "json"))["items"]
    targets = scraped(scrape_config(release.get("PodMonitor", NAME)), pods, tmp_path)
    assert sorted(each["pod"] for each in targets) == sorted(MEMBERS)
    for each in targets:
        address, _, port = each["__address__"].rpartition(":")
        place = Place("pods", each["namespace"], each["pod"], address, int(port))
        answer = release.access.ask(place, "GET", each["__metrics_path__"], timeout_s=10.0)
        assert answer.status == 200
        assert b"\nraftq_term " in answer.body


def test_sidecar_of_grafana_finds_the_dashboards(release: Release) -> None:
    found = json.loads(release.kubectl("get", "configmaps", "--selector", "grafana_dashboard=1", "--output", "json"))
    titles = {json.loads(text)["title"] for each in found["items"] for text in each["data"].values()}
    assert len(titles) == 3
