"""Events that happen to the leader of a Helm release while a benchmark's clients send requests.

Each event takes the release, the cluster's faults and the leader's pod. Times are seconds since the epoch.
"""

import time
from collections.abc import Callable
from typing import NamedTuple

from benchmarks.shared.connection_outcomes import Death
from tests.support import timeouts
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import Release
from tests.support.cluster.route_history import Pod
from tests.support.waiting import eventually

_AGENT = "agent"


class Fault(NamedTuple):
    started_at: float
    death: Death | None = None


class Disruption(NamedTuple):
    what: str
    cause: Callable[[Release, Faults, Pod], Fault]
    replaces_pod: bool = False
    """Whether the leader's pod is replaced after the round, which resets its restart and handover back-offs."""


def replace_pod(release: Release, pod: Pod, query: str = "") -> None:
    """Delete a pod, and wait until its replacement exists. `query` has the options of the DELETE request."""
    release.access.api("DELETE", f"/api/v1/namespaces/{release.namespace}/pods/{pod.name}{query}")
    eventually(lambda: release.pods.get(pod.name, pod).uid != pod.uid, "the next pod", timeouts.RECOVERY_S)


def kill_container(release: Release, faults: Faults, pod: Pod, container: str) -> float:
    """Send SIGKILL to a container, and return the time of the signal."""
    kill, now = faults.killer(release.namespace, [pod.name], container), time.time()
    kill()
    return now


def stalled_followers(seconds: float) -> Disruption:
    """Return the event that freezes the agents of all followers. Their applications and proxies keep running."""

    def stall(release: Release, faults: Faults, leader: Pod) -> Fault:
        followers = [name for name in release.members if name != leader.name]
        with faults.stalled(release.namespace, followers, _AGENT):
            fault = Fault(time.time())
            time.sleep(seconds)
        return fault

    return Disruption(f"both followers' agents frozen for {seconds:g} s", stall)


def _transfer(release: Release, faults: Faults, leader: Pod) -> Fault:
    assert release.token  # the first use reads the Secret, which must not add to the measured times
    members, fault = release.members, Fault(time.time())
    release.wait_transferred(members[members.index(leader.name) - 1])
    return fault


def _delete(release: Release, faults: Faults, leader: Pod) -> Fault:
    fault = Fault(time.time())
    replace_pod(release, leader)
    return fault


def _roll_out(release: Release, faults: Faults, leader: Pod) -> Fault:
    fault = Fault(time.time())
    release.restart()
    return fault


def _kill_agent(release: Release, faults: Faults, leader: Pod) -> Fault:
    return Fault(kill_container(release, faults, leader, _AGENT))


TRANSFER = Disruption("leadership transferred", _transfer)
DELETION = Disruption("leader's pod deleted", _delete)
ROLLOUT = Disruption("rolling restart", _roll_out)
KILLED_AGENT = Disruption("leader's agent killed", _kill_agent, replaces_pod=True)
