"""Reads the Prometheus metrics of an agent on Kubernetes."""

from collections.abc import Sequence

from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from tests.support.cluster.raftq_release import Release


def scrape(release: Release, member: str) -> list[Sample]:
    body = release.access.ask(release.place(release.pods[member]), "GET", "/metrics", timeout_s=10).body.decode()
    return [sample for family in text_string_to_metric_families(body) for sample in family.samples]


def total(samples: Sequence[Sample], metric: str, methods: Sequence[str] = ()) -> float:
    """Return the sum of a metric's series. With `methods`, count only the series of these HTTP methods."""
    return sum(
        each.value for each in samples if each.name == metric and (not methods or each.labels["method"] in methods)
    )
