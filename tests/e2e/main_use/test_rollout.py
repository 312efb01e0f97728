"""Upgrades that go wrong, and where the leader runs afterwards."""

import secrets
import time

import pytest

from raftq_k8s.api.readiness import READY_WITHOUT_LEADER_MS
from tests.support import timeouts
from tests.support.cluster.cluster_access import CommandFailed, Image
from tests.support.cluster.raftq_release import MEMBERS, NAME, Release
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

LAST = MEMBERS[-1]
"""The first pod that a rollout replaces."""


def test_release_that_cannot_join_stops_the_rollout_at_the_first_pod(release: Release, image: Image) -> None:
    """Members with another shared secret reject the others, and are rejected. The chart does not compare secrets."""
    before = {name: pod.uid for name, pod in release.pods.items()}
    with pytest.raises(CommandFailed, match="the running members use secret"):
        release.upgrade(image, "--set", "peers.authentication=none")
    release.kubectl("create", "secret", "generic", "other", f"--from-literal=secret={secrets.token_hex()}")
    release.upgrade(image, "--set", "peers.secretName=other")

    def stays_unready() -> bool:
        """Without a leader among the others, the pod would become ready after `READY_WITHOUT_LEADER_MS`."""
        pod, leader = release.pods.get(LAST), release.leading()
        if pod is None or pod.uid == before[LAST] or leader is None:
            return False
        has_waited = release.json(release.place(pod), "/v1/status")["leaderless_ms"] > READY_WITHOUT_LEADER_MS + 5000
        found = release.access.ask(release.place(pod), "GET", "/readyz")
        return has_waited and found.status == 503 and leader.name in found.json()["detail"]

    eventually(stays_unready, "the new pod to stay unready because of the leader", timeouts.RECOVERY_S, every_s=1)
    assert {name for name, pod in release.pods.items() if pod.uid == before[name]} == set(MEMBERS) - {LAST}
    eventually(release.leading, "a leader among the others")
    release.upgrade(image)
    release.wait_settled()


def test_upgrade_repairs_a_mistyped_image(release: Release, image: Image) -> None:
    before = release.pods[LAST]
    release.upgrade(image, "--set-string", "image.tag=mistyped,image.digest=")
    eventually(lambda: release.pods.get(LAST, before).uid != before.uid, "the first pod to be replaced")
    release.upgrade(image)
    release.wait_settled()


def test_leadership_moves_to_the_preferred_pod(release: Release, image: Image, figures: list[str]) -> None:
    preferred = next(name for name in MEMBERS if name != release.wait_settled().name)
    release.upgrade(image, "--set", f"leaderPriority.{preferred.removeprefix(f'{NAME}-')}=10")
    release.wait_rolled_out()
    start = time.monotonic()

    def leads() -> bool:
        leader = release.settled()
        return leader is not None and leader.name == preferred

    eventually(leads, f"{preferred} to lead", timeouts.RECOVERY_S, every_s=1)
    figures.append(f"preferred pod leads {time.monotonic() - start:.0f} s after the end of the rollout")
