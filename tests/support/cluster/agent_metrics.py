"""Reads the metrics of the agents of a Helm release."""

from collections.abc import Iterable

from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from tests.support.cluster.raftq_release import Release
from tests.support.waiting import Unanswered


def scrape(release: Release, member: str, token: str = "") -> list[Sample]:
    """Return the metrics of one agent. Raises `Unanswered`."""
    access = release.client_access if token else release.access
    answer = access.ask(release.place(release.pods[member]), "GET", "/metrics", timeout_s=10, token=token)
    if answer.status != 200:
        raise Unanswered(f"{member}/metrics: {answer.status} {answer.body[:300]!r}")
    return [sample for family in text_string_to_metric_families(answer.body.decode()) for sample in family.samples]


def total(samples: Iterable[Sample], metric: str, **labels: str) -> float:
    """Return the sum of the series of `metric` that have these labels."""
    return sum(each.value for each in samples if each.name == metric and labels.items() <= each.labels.items())
