"""A release with monitoring on: the API stores what Prometheus Operator and Grafana look for, and each pod is scraped
once."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from deploy.monitoring.without_operator import scrape_config
from tests.support.cluster.cluster_access import Access, helm
from tests.support.cluster.operator_kinds import SPECS, operator_kinds
from tests.support.cluster.raftq_release import NAME, Release
from tests.support.cluster.scraping import assert_prometheus_scrapes
from tests.support.prerequisites import PROMETHEUS

VALUES = [
    word
    for value in ("podMonitor.enabled", "podMonitor.interval=15s", "prometheusRule.enabled", "grafanaDashboard.create")
    for word in ("--set", f"monitoring.{value}" if "=" in value else f"monitoring.{value}=true")
]


@pytest.fixture(scope="module", autouse=True)
def kinds(access: Access) -> Iterator[None]:
    with operator_kinds():
        yield


@pytest.mark.parametrize("kind", SPECS)
def test_api_stores_all_fields_for_the_operator(release: Release, kind: str) -> None:
    manifest = yaml.safe_load_all(helm("get", "manifest", NAME, "--namespace", release.namespace))
    [rendered] = [each for each in manifest if each and each["kind"] == kind]
    assert release.get(kind, NAME)["spec"] == rendered["spec"]


@PROMETHEUS.mark
def test_each_pod_is_scraped_once(release: Release, tmp_path: Path) -> None:
    assert_prometheus_scrapes(release, scrape_config(release.get("PodMonitor", NAME)), tmp_path)


def test_sidecar_of_grafana_finds_the_dashboards(release: Release) -> None:
    found = json.loads(release.kubectl("get", "configmaps", "--selector", "grafana_dashboard=1", "--output", "json"))
    titles = {json.loads(text)["title"] for each in found["items"] for text in each["data"].values()}
    assert len(titles) == 3
