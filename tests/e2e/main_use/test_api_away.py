"""API server stopped, frozen or rejecting writes: elections and writes continue, and the label is corrected later."""

import time
from collections.abc import Callable

import pytest

from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import NAME, Leader, Release
from tests.support.cluster.route_history import Listed, leaders, states
from tests.support.waiting import eventually


@pytest.mark.parametrize("action", ["stop", pytest.param("freeze", marks=pytest.mark.long)])
def test_leader_is_replaced_during_an_api_outage_and_labelled_afterwards(
    release: Release, writes: AcknowledgedWrites, faults: Faults, figures: list[str], action: str
) -> None:
    start = time.monotonic()
    with faults.control_plane("apiserver", action):
        old = eventually(release.leading, "a leader")
        labelled = [pod.name for pod in leaders(release.pods)]
        replaced(release, writes, old, faults.killer(release.namespace, [old.name]), figures, f"API {action}")
        assert [pod.name for pod in leaders(release.pods)] == labelled, "no label can have moved"
    back = time.monotonic()
    leader = release.wait_correctly_labelled()
    figures.append(f"API back after {action} to the right label: {time.monotonic() - back:.2f} s")
    assert leader.term > old.term
    # Kubernetes updates the EndpointSlice of NAME-leader, and its controller can take over a minute to reconnect.
    release.wait_settled()
    figures.append(f"API {action}: {gap(release, since=start, old=old)}")


@pytest.mark.long
@pytest.mark.usefixtures("changes_installation")  # kubectl replaces Helm's RoleBinding
def test_leader_is_replaced_without_rights_and_labelled_afterwards(
    release: Release, writes: AcknowledgedWrites, figures: list[str]
) -> None:
    old = release.wait_settled()
    with release.without("rolebinding", NAME):
        gone = ("delete", "pod", old.name, "--wait=false")
        replaced(release, writes, old, lambda: release.kubectl(*gone), figures, "API says 403")
        eventually(release.leading, "a leader")
        assert old.name not in {pod.name for pod in leaders(release.pods)} or release.pods[old.name].terminating
    back = time.monotonic()
    leader = release.wait_correctly_labelled()
    figures.append(f"API allows again to the right label: {time.monotonic() - back:.2f} s")
    assert leader.term > old.term


def replaced(
    release: Release, writes: AcknowledgedWrites, old: Leader, fault: Callable[[], object], figures: list[str], how: str
) -> None:
    """Cause a fault, and wait until another pod leads and writes continue."""
    start = time.monotonic()
    fault()
    release.wait_elected(old)
    elected_s = time.monotonic() - start
    pause = writes.wait_continued(start)
    figures.append(f"{how}: elected {elected_s:.2f} s after the leader's end, longest pause of writes {pause:.2f} s")


def gap(release: Release, since: float, old: Leader) -> str:
    """Whether the watch may have missed a change, because it had to list the pods again."""
    history = states(release.watch.pods.history)
    listed = [leaders(state) for event, state in history if isinstance(event, Listed) and event.at > since]
    if not listed:
        return "the watch continued without a gap"
    if [pod.name for pod in listed[0]] == [old.name]:
        return "the watch listed the pods again before the first label was written: no change was missed"
    return "the watch listed the pods again after the first label was written: a change may have been missed"
