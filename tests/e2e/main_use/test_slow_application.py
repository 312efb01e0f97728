"""Rollouts of an application that takes 30 seconds to start and 15 seconds to stop."""

import json
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support import timeouts
from tests.support.cluster import slow_server
from tests.support.cluster.cluster_access import Access, Image, Place
from tests.support.cluster.raftq_release import BY_LABEL, DIRECT, NAME, Release, namespace
from tests.support.cluster.route_history import Pod, State, after, leaders
from tests.support.cluster.web_example import PORT, Attempt, PatientVisitors
from tests.support.waiting import Unanswered, eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)]

MAX_UNLABELLED_S = 3.0
ROLLOUT_S = 2 * timeouts.RECOVERY_S
FIRST_LEADER = "raftq-1"
"""When a rollout reaches this pod, one other pod is new, and one is still old."""


class Application(NamedTuple):
    has_probe: bool = True
    has_proxy: bool = True
    agent_arguments: tuple[str, ...] = ()
    start_s: int = 30
    stop_s: int = 15

    def values(self, image: Image) -> list[str]:
        source = Path(slow_server.__file__).read_text()
        container: dict[str, object] = {
            "name": "web",
            "image": image.name,
            "command": ["python3", "-c", source, str(PORT), str(self.start_s), str(self.stop_s)],
            "resources": {"requests": {"cpu": "20m"}},
            "securityContext": {
                "runAsNonRoot": True,
                "allowPrivilegeEscalation": False,
                "capabilities": {"drop": ["ALL"]},
            },
        }
        if self.has_probe:
            container["readinessProbe"] = {"httpGet": {"port": PORT}, "periodSeconds": 1, "failureThreshold": 2}
        values = {
            "extraContainers": [container],
            "leaderPorts": [{"port": PORT, "proxy": self.has_proxy}],
            "extraArgs": self.agent_arguments,
        }
        return [f"--set-json={key}={json.dumps(value)}" for key, value in values.items()]


WEBHOOK = Application(has_proxy=False, agent_arguments=(f"--application-webhook=http://127.0.0.1:{PORT}/",))
AS_ADVISED = Application(agent_arguments=("--quorum-wait-ms=30000",))


@pytest.fixture
def installed(access: Access, image: Image, application: Application) -> Iterator[Release]:
    with namespace("slow") as name, Release(access, name) as release:
        release.install(image, *application.values(image))
        wait_serving(release)
        release.kubectl("exec", FIRST_LEADER, "--container=agent", "--", "raftq", "transfer", FIRST_LEADER)
        wait_serving(release)
        yield release


def answers(release: Release, place: Place) -> bool:
    try:
        return bool(release.json(place._replace(port=PORT), "/"))
    except Unanswered:
        return False


def wait_serving(release: Release) -> None:
    release.wait_settled()
    places = [*map(release.place, release.pods.values()), release.services[BY_LABEL], release.services[DIRECT]]
    eventually(lambda: all(answers(release, place) for place in places), "all pods and Services to answer")


def restart(release: Release) -> set[str]:
    """Start a rollout, and return the UIDs of the pods that it will replace."""
    old = {pod.uid for pod in release.pods.values()}
    release.kubectl("rollout", "restart", f"statefulset/{NAME}")
    return old


def wait_terminating(release: Release, pod: str) -> None:
    eventually(lambda: release.pods[pod].terminating, f"the rollout to reach {pod}", ROLLOUT_S, every_s=0.05)


def wait_replaced(release: Release, old: set[str]) -> None:
    eventually(lambda: old.isdisjoint(pod.uid for pod in release.pods.values()), "new pods", ROLLOUT_S)
    wait_serving(release)


@contextmanager
def failed_requests(release: Release, service: str, figures: list[str]) -> Iterator[list[Attempt]]:
    """Send requests to a Service during the `with` block. Afterwards, the list has those that failed."""
    failed: list[Attempt] = []
    with PatientVisitors(release.access, release.services[service]._replace(port=PORT)) as visitors:
        yield failed
    failed += [each for each in visitors.attempts if each.pod is None]
    figures.append(f"{service}: {len(failed)} of {len(visitors.attempts)} requests failed ({visitors.failed_s:.1f} s)")


def unlabelled_s(release: Release, since: float) -> float:
    """Return the total time in which no pod had the leader label."""
    pods: State[Pod] = {}
    total_s = 0.0
    for event in release.watch.pods.history:
        if event.at > since:
            total_s += 0.0 if leaders(pods) else event.at - since
            since = event.at
        pods = after(pods, event)
    return total_s


@pytest.mark.parametrize("application", [Application()])
def test_rollout_with_a_probe_fails_no_request_and_changes_the_leader_once(
    release: Release, figures: list[str]
) -> None:
    before = release.wait_settled()
    with failed_requests(release, BY_LABEL, figures) as by_label, failed_requests(release, DIRECT, figures) as direct:
        wait_replaced(release, restart(release))
    assert by_label + direct == []
    assert release.wait_settled().term == before.term + 1


@pytest.mark.parametrize("application", [Application(has_probe=False)])
def test_rollout_without_a_probe_fails_no_request_while_another_pod_listens(
    release: Release, figures: list[str]
) -> None:
    with failed_requests(release, BY_LABEL, figures) as by_label, failed_requests(release, DIRECT, figures) as direct:
        old = restart(release)
        wait_terminating(release, "raftq-0")
        has_successor = answers(release, release.place(release.pods["raftq-2"]))
        # Without a listening successor, the requests that are still in flight may fail too.
        may_fail_from = math.inf if has_successor else time.monotonic() - PatientVisitors.TIMEOUT_S
        wait_replaced(release, old)
    figures.append(f"without a probe, {'a' if has_successor else 'no'} new pod listened when the last old one left")
    assert [each for each in by_label + direct if each.started_at < may_fail_from] == []


@pytest.mark.parametrize("application", [WEBHOOK, WEBHOOK._replace(start_s=36)], ids=["30s", "36s"])
def test_label_does_not_wait_for_a_webhook_that_failed_during_the_start(release: Release, figures: list[str]) -> None:
    """A follower repeats its failed call after 31 and 61 seconds, so a start of 30 seconds may end just in time."""
    started_at = time.monotonic()
    wait_replaced(release, restart(release))
    missing_s = unlabelled_s(release, started_at)
    figures.append(f"rollout of a slow application with a webhook: the label was missing for {missing_s:.2f} s")
    assert missing_s <= MAX_UNLABELLED_S


@pytest.mark.parametrize("application", [AS_ADVISED])
def test_second_restart_while_a_pod_terminates_keeps_the_quorum(release: Release, figures: list[str]) -> None:
    before = release.wait_settled()
    with failed_requests(release, DIRECT, figures) as failed:
        restart(release)
        wait_terminating(release, FIRST_LEADER)
        time.sleep(1)
        old = restart(release)
        wait_terminating(release, "raftq-2")
        assert release.pods[FIRST_LEADER].terminating
        wait_replaced(release, old)
    changes = release.json(release.place(release.pods[FIRST_LEADER]), "/v1/cluster")["failovers"]
    reasons = [each["reason"] for each in changes if each["term"] > before.term]
    figures.append(f"second restart of a slow application: the leader changed by {reasons}")
    assert failed == []
    # A leader that loses its quorum steps down, and an ordinary election follows.
    assert reasons == ["transfer"] * (release.wait_settled().term - before.term)
