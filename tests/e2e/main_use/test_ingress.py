"""The web example behind Traefik, which fails all requests for 2 seconds if it sees a Service without an endpoint.

A new leader waits only briefly for its bridge, and a terminating pod serves only for the drain time. A busy machine can
exceed either limit, so each test passes with the first of a few rounds in which no request fails. Without the bridge or
the direct route, requests fail in every round. The benchmark `routes` measures how often a round fails.
"""

import json
from collections.abc import Callable, Iterator

import pytest

from tests.support.cluster import traefik
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.raftq_release import MEMBERS, Release
from tests.support.cluster.traefik import Traefik
from tests.support.cluster.web_example import Visitors, WebExample
from tests.support.prerequisites import TRAEFIK
from tests.support.waiting import eventually

pytestmark = TRAEFIK.mark

DIRECT_PORT = {"name": "web", "port": 80, "targetPort": "web"}
MAX_ROUNDS = 3


class PatientVisitors(Visitors):
    """Traefik reports a failure with a status code, so a slow response need not count as one."""

    INTERVAL_S = 0.05
    TIMEOUT_S = 10.0


@pytest.fixture(scope="module")
def installed(access: Access, image: Image, own_namespace: str) -> Iterator[Release]:
    with Release(access, own_namespace) as release:
        WebExample(release, image, "--set-json", f"service.extraPorts={json.dumps([DIRECT_PORT])}", leader_ports=())
        yield release


def count_failures(release: Release, ingress: Traefik, depose: Callable[[str], object]) -> int:
    """Send requests from before a change of leader until Traefik has applied all of it. Return how many failed."""
    former = traefik.wait_calm(release).name
    with PatientVisitors(release.access, ingress.place) as visitors:
        depose(former)
        eventually(lambda: release.json(ingress.place, "/")["pod"] != former, "another pod to answer through Traefik")
        traefik.wait_calm(release)
    return len(visitors.failed_at)


def assert_round_without_failure(
    release: Release, ingress: Traefik, depose: Callable[[str], object], figures: list[str]
) -> None:
    for number in range(1, MAX_ROUNDS + 1):
        if not (failed := count_failures(release, ingress, depose)):
            return
        figures.append(f"{depose.__name__} behind Traefik, round {number}: {failed} requests failed")
    pytest.fail(f"requests failed in all {MAX_ROUNDS} rounds\n{ingress.log.read_text()}")


def test_transfer_fails_no_request_through_the_label(release: Release, figures: list[str]) -> None:
    def transfer(leader: str) -> None:
        release.wait_transferred(MEMBERS[MEMBERS.index(leader) - 1])

    with traefik.running(release, "web") as ingress:
        assert_round_without_failure(release, ingress, transfer, figures)


@pytest.mark.long
def test_pod_deletion_fails_no_request_through_the_example_ingress(release: Release, figures: list[str]) -> None:
    def deletion(leader: str) -> None:
        release.kubectl("delete", "pod", leader)

    with traefik.running(release) as ingress:
        assert_round_without_failure(release, ingress, deletion, figures)
