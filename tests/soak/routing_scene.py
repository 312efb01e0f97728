"""The steps of the scenarios in `routing_scenarios.py`: inject a fault into the web example, wait, and repair."""

import random
import signal
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import Any

from tests.soak.outage_history import CALM_S, FIRST_BACK_OFF_S, LIMIT_WITHOUT_API_S, Sample, back_off_ends_at
from tests.soak.routing_observer import INTERVAL_S, SELECTOR_LABEL, RoutingObserver
from tests.support import timeouts
from tests.support.cluster.cluster_access import Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import MEMBERS, NAME, names
from tests.support.cluster.recovery import wait_recovered
from tests.support.cluster.route_history import bridged_pods
from tests.support.cluster.small_volumes import SmallVolumes
from tests.support.cluster.web_example import AGENT, CONTAINER, WebExample
from tests.support.waiting import eventually

_OVERTIME_S = 10.0
"""Seconds for which a fault stays after a violation, to tell a slow recovery from none."""
_MAX_HOLD_S = LIMIT_WITHOUT_API_S + _OVERTIME_S + 5
_PROOFS = 3
"""Number of consecutive answers from a fit leader that show a recovery."""
_BRIDGE_LIMIT_S = 10.0
"""Seconds for which the bridge may keep a former leader after Kubernetes' own slices have the new one. The agents
remove that address at most 5 seconds after the election."""
_PADDING = "x" * 100_000
"""The value that is written until an agent runs out of space."""


class RoutingScene:
    """Faults last until `repair` is called."""

    def __init__(
        self,
        example: WebExample,
        observer: RoutingObserver,
        faults: Faults,
        volumes: SmallVolumes,
        image: Image,
        chart: Path,
    ) -> None:
        self.release = example.release
        self.observer = observer
        self.rng = random.Random()
        self.events: Counter[str] = Counter()
        """The injected faults by kind. Transfers, repairs and preparations are not events."""
        self.steps: list[str] = []
        self.snapshot = ""
        """The agents' logs and status at the time of this round's violation, before a repair replaces any pod."""
        self.repairs = ExitStack()
        self._example = example
        self._faults = faults
        self._volumes = volumes
        self._image = image
        self._chart = chart
        self._rollouts = 0
        self._readers_checked_at = 0.0

    def roles(self) -> list[str]:
        """Return the leader, and then the followers in random order."""
        leader = eventually(self.release.leading, "a leader").name
        followers = [name for name in self.release.members if name != leader]
        return [leader, *self.rng.sample(followers, len(followers))]

    def term(self) -> int:
        return eventually(self.release.leading, "a leader").term

    def leader_changes(self, pod: str, after_term: int) -> list[dict[str, Any]]:
        """Return the later entries of an agent's `/v1/history`. Only a former leader knows why it handed over."""
        place = self.release.place(self.release.pods[pod])
        history = eventually(lambda: self.release.json(place, "/v1/history"), f"the history of {pod}")
        return [each for each in history["failovers"] if each["term"] > after_term]

    # Faults

    def make_unready(self, *pods: str) -> None:
        for pod in pods:
            self._record("unready application", pod)
            self.repairs.callback(self.make_ready, pod)
            self.observer.broken.add(self._container(pod, CONTAINER))
            self._example.set_ready(pod, False)
        self.wait_unready(*pods)

    def make_ready(self, pod: str) -> None:
        shown = self.observer.pods.state.get(pod)
        if shown and not shown.pod.terminating and shown.started.get(CONTAINER) in self.observer.broken:
            self._example.set_ready(pod, True)
            self.observer.broken.remove(shown.started[CONTAINER])

    def relabel(self, pod: str) -> None:
        """Change a selector label, as people do to take a pod out of service for debugging."""
        self._record("changed label", pod)
        self.repairs.callback(self._set_selected, pod, selected=True)
        self._set_selected(pod, selected=False)

    def fill_volume(self, pod: str) -> None:
        """Fill a pod's volume with another file, and write to the document until the agent has noticed."""
        self._record("full volume", pod)
        self.repairs.callback(self._free_volume, pod)
        self.observer.full.add(pod)
        self._volumes.fill(self.release, pod)

        def has_noticed() -> bool:
            if leader := self.release.leading():
                self.release.put(self.release.place(self.release.pods[leader.name]), "padding", _PADDING)
            return bool(self.release.status(pod)["volume_full"])

        eventually(has_noticed, f"{pod} to report a full volume", every_s=0.01)

    def freeze_application(self, pod: str) -> None:
        self._record("frozen application", pod)
        container = self._container(pod, CONTAINER)
        self.observer.broken.add(container)
        self.repairs.callback(self.observer.broken.remove, container)
        self.repairs.callback(self._faults.killer(self.release.namespace, [pod], CONTAINER, by=signal.SIGCONT))
        self._faults.killer(self.release.namespace, [pod], CONTAINER, by=signal.SIGSTOP)()
        self.wait_unready(pod)

    @contextmanager
    def stalled(self, *pods: str) -> Iterator[None]:
        """Freeze the agents of these pods until the context ends. Their applications keep running."""
        self._record("stall", " and ".join(pods))
        self.observer.stalled.update(pods)
        try:
            with self._faults.stalled(self.release.namespace, pods, AGENT):
                yield
        finally:
            self.observer.stalled.difference_update(pods)

    def kill(self, pod: str, container: str) -> None:
        self._record("kill", f"{pod}/{container}")
        before, kill = self.release.pods[pod], self._faults.killer(self.release.namespace, [pod], container)
        self.observer.broken.add(self._container(pod, container))
        kill()
        self.repairs.callback(self.release.wait_started_again, before)

    def evict(self, pod: str) -> None:
        """Evict a pod as `kubectl drain` does, which retries while the PodDisruptionBudget refuses."""
        self._record("eviction", pod)
        eventually(lambda: self._request_eviction(pod), f"the eviction of {pod}", every_s=0.2)

    def try_to_evict(self, pod: str) -> bool:
        """Request an eviction once, when the PodDisruptionBudget is up to date. Return whether it was allowed."""
        budget = f"/apis/policy/v1/namespaces/{self.release.namespace}/poddisruptionbudgets/{NAME}"

        def is_current() -> bool:
            healthy = sum(each.ready and not each.terminating for each in self.release.pods.values())
            return self.release.access.get(budget)["status"]["currentHealthy"] == healthy

        eventually(is_current, "the status of the PodDisruptionBudget")
        is_allowed = self._request_eviction(pod)
        self._record("eviction" if is_allowed else "refused eviction", pod)
        return is_allowed

    def delete(self, pod: str) -> None:
        self._record("deletion", pod)
        self.release.kubectl("delete", "pod", pod, "--wait=false")

    def transfer(self, successor: str) -> None:
        self.steps.append(f"transfer to {successor}")
        before = eventually(self.release.leading, "a leader")

        def has_moved() -> bool:  # an unfit successor may hand over again before anyone sees it lead
            if self.release.status(successor)["term"] == before.term:
                self.release.transfer(successor)
            return self.release.status(successor)["term"] > before.term

        if before.name != successor:
            eventually(has_moved, f"the transfer to {successor}")

    def cut_pod_from_api(self, pod: str) -> None:
        self._record("API partition of a pod", pod)
        self._cut_from_api(pod, f"{self.release.namespace}/{pod}")

    def cut_node_from_api(self, pod: str) -> None:
        """Cut off the node of a pod, and wait until Kubernetes marks the pod as not Ready."""
        node = self.release.pods[pod].node
        self._record("API partition of a node", f"{node} with {pod}")
        self.repairs.callback(wait_recovered, self.release.access, self._image)
        self._cut_from_api(node, node)
        self.wait_unready(pod)

    def roll_out(self) -> None:
        self._record("rollout", "all pods")
        self._upgrade(f"podAnnotations.rollout=number-{self._rollouts + 1}")
        self._rollouts += 1
        self.release.wait_rolled_out()

    def release_broken(self, value: str) -> str:
        """Upgrade with a Helm value that breaks the application. Return the pod at which the rollout is stuck."""
        self._record("broken release", value)
        stuck = MEMBERS[-1]
        before = self._container(stuck, AGENT)
        self.repairs.callback(self._restore_release, stuck)
        self._upgrade(value)

        def has_rejoined() -> bool:
            shown = self.observer.pods.state.get(stuck)
            is_new = shown is not None and shown.started.get(AGENT, before) != before
            return is_new and self.release.access.ask(self.release.place(shown.pod), "GET", "/readyz").status == 200

        eventually(has_rejoined, f"the agent in the new pod {stuck}", timeouts.RECOVERY_S, INTERVAL_S)
        return stuck

    def scale(self, replicas: int) -> None:
        self._record("scaling", f"to {replicas}")
        self.repairs.callback(self._set_replicas, len(MEMBERS))
        self._set_replicas(replicas)
        self.release.wait_settled()

    # Waiting and repairing

    def wait_unready(self, *pods: str) -> None:
        what = f"Kubernetes to mark {', '.join(pods)} as not Ready"
        eventually(lambda: not any(self.release.pods[pod].ready for pod in pods), what, timeouts.RECOVERY_S)

    def samples_between(self, start: float, end: float) -> list[Sample]:
        """Wait for the outcome of all connections that are opened between two times of this round, and return them."""
        eventually(lambda: any(each.at > end for each in self.observer.samples()), "the client", every_s=INTERVAL_S)
        return [each for each in self.observer.samples() if start <= each.at <= end]

    def hold(self) -> None:
        """Keep the faults until a fit leader answers. Give up after a violation, or during a long back-off."""
        start = time.monotonic()
        while time.monotonic() < start + _MAX_HOLD_S and not self._has_recovered(since=start):
            time.sleep(INTERVAL_S)
            for outage in self.observer.judgement().outages[-1:]:
                if outage.is_violation and not self.snapshot:
                    self.snapshot = self.release.evidence()
                if outage.counted_s > outage.limit_s + _OVERTIME_S or outage.back_off_s > FIRST_BACK_OFF_S:
                    return

    def repair(self) -> None:
        """Undo all faults, and wait until all members are healthy, the bridge has settled, and the Service works."""
        self.repairs.close()
        eventually(self._is_settled, "healthy members, and the leader in Kubernetes' slices", timeouts.RECOVERY_S, 0.1)
        self.release.watch.wait_bridge_settled(_BRIDGE_LIMIT_S)
        now = time.monotonic()
        eventually(lambda: self._has_recovered(since=now), "the Service to work after the repair", every_s=INTERVAL_S)

    def check_readers(self) -> None:
        """Check that all three readers have the leader, and had no gap because of the bridge since the last check."""
        since, self._readers_checked_at = self._readers_checked_at, time.monotonic()
        self.release.assert_readers_follow_leader(since)

    def back_off_left_s(self) -> float:
        return max(0.0, back_off_ends_at(self.observer.judgement().handovers) - time.monotonic())

    def avoid_back_off(self, *, reset: bool = False) -> None:
        """Replace agents that remember a handover until no back-off applies.

        With `reset`, continue until the next back-off would be the shortest one.
        """
        while handovers := self.observer.judgement().handovers:
            if back_off_ends_at(handovers) + (CALM_S if reset else 0) < time.monotonic():
                return
            agent = Counter(each.agent for each in reversed(handovers)).most_common()[0][0]
            self.replace(*(name for name in MEMBERS if self._container(name, AGENT) == agent))

    def avoid_restart_delay(self, container: str) -> None:
        """Move the leadership to a pod in which the kubelet will restart this container immediately."""
        roles = self.roles()
        fresh = next((pod for pod in roles if not self.observer.pods.state[pod].restarts[container]), None)
        if fresh is None:
            self.replace(fresh := roles[-1])
        if fresh != roles[0]:
            self.transfer(fresh)
            self.repair()

    def replace(self, *pods: str) -> None:
        self.steps.append(f"replace {' '.join(pods)}")
        self.release.kubectl("delete", "pod", *pods, "--grace-period=1", "--ignore-not-found")
        self.repair()

    def _is_settled(self) -> bool:
        leader, selected = self.release.settled(), self.release.watch.lasting_endpoints(self._example.service.name)
        return leader is not None and {(each.pod, each.ready) for each in selected} == {(leader.name, True)}

    def _has_recovered(self, since: float) -> bool:
        watch = self.release.watch
        if bridged_pods(watch.slices.state) - {watch.labelled()}:
            return False  # with two endpoints, a few good answers would prove nothing
        latest = self.observer.samples()[-_PROOFS:]
        return len(latest) == _PROOFS and all(each.at > since and _is_served_by_fit_leader(each) for each in latest)

    def _record(self, kind: str, detail: str) -> None:
        self.events[kind] += 1
        self.steps.append(f"{kind}: {detail}")

    def _container(self, pod: str, name: str) -> str:
        return eventually(lambda: self.observer.pods.state[pod].started.get(name), f"the container {name} of {pod}")

    def _set_selected(self, pod: str, *, selected: bool) -> None:
        self.release.kubectl("label", "pod", pod, f"{SELECTOR_LABEL}={NAME if selected else 'debug'}", "--overwrite")
        eventually(lambda: self.observer.pods.state[pod].selected == selected, f"the new label of {pod}")

    def _free_volume(self, pod: str) -> None:
        self._volumes.free(self.release, pod)
        try:
            eventually(lambda: not self.release.status(pod)["volume_full"], f"{pod} to report free space")
        finally:
            self.observer.full.discard(pod)

    def _request_eviction(self, pod: str) -> bool:
        status = self.release.evict(pod)
        assert status in (HTTPStatus.CREATED, HTTPStatus.TOO_MANY_REQUESTS), status
        return status == HTTPStatus.CREATED

    def _cut_from_api(self, name: str, side: str) -> None:
        self.observer.without_api.add(name)
        self.repairs.callback(self.observer.without_api.discard, name)
        self.repairs.enter_context(self._faults.partitioned((side, "api")))

    def _restore_release(self, stuck: str) -> None:
        # While a killed agent is still starting, the chart refuses an upgrade in order to protect the quorum.
        eventually(lambda: all(self.release.pods[pod].ready for pod in MEMBERS if pod != stuck), "two Ready pods")
        self._upgrade()
        self.release.wait_rolled_out()

    def _set_replicas(self, replicas: int) -> None:
        if replicas != len(self.release.members):
            self._upgrade(f"replicaCount={replicas}")
            self.release.members = names(replicas)

    def _upgrade(self, *values: str) -> None:
        kept = [f"podAnnotations.rollout=number-{self._rollouts}"] if self._rollouts else []
        self.release.upgrade(self._image, *(f"--set={value}" for value in (*kept, *values)), chart=self._chart)


def _is_served_by_fit_leader(sample: Sample) -> bool:
    leader = sample.leader
    return sample.served and leader is not None and leader.is_fit and leader.name == sample.answered_by
