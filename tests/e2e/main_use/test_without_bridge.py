"""With `bridge.enabled=false`, the label and the direct route work, and the agents write no other slices."""

import pytest

from tests.support.cluster.raftq_release import BY_LABEL, DIRECT, MEMBERS, NAME, Release
from tests.support.cluster.route_history import states
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

VALUES = ("--set", "bridge.enabled=false")


def test_traffic_follows_a_transfer_without_a_slice_of_the_bridge(release: Release) -> None:
    old = release.wait_settled()
    new = release.wait_transferred(next(name for name in MEMBERS if name != old.name)).name
    release.assert_readers_follow_leader()
    eventually(lambda: release.json(release.services[BY_LABEL], "/v1/status")["member"] == new, "the new leader")
    assert [release.status(name)["label"]["bridge"] for name in MEMBERS] == [False] * len(MEMBERS)
    history = states(release.watch.slices.history)
    assert {each.service for _, state in history for each in state.values() if each.by_agents} == {DIRECT}


def test_agents_may_not_write_the_slices_of_the_bridge(release: Release) -> None:
    assert not release.agents_may("patch", "endpointslices.discovery.k8s.io", f"{NAME}-bridge-0-ipv4")
