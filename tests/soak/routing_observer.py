"""Connects to the web example's Service ten times a second, and records the samples that `outage_history.py` judges."""

import threading
import time
from collections.abc import Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from itertools import takewhile
from typing import Any, NamedTuple, Self

from tests.soak.outage_history import Judgement, MemberState, PastHandover, Sample, judge
from tests.support.cluster.raftq_release import MEMBERS, NAME
from tests.support.cluster.route_history import Pod
from tests.support.cluster.route_watch import Watch
from tests.support.cluster.web_example import AGENT, CONTAINER, Visitors, WebExample
from tests.support.waiting import Unanswered

INTERVAL_S = 0.1
SELECTOR_LABEL = "app.kubernetes.io/name"
"""The label that the soak changes to take a pod out of all Services."""


class PodContainers(NamedTuple):
    name: str
    pod: Pod
    started: Mapping[str, str]
    """IDs of the containers that run and have passed their startup probe, by name."""
    restarts: Mapping[str, int]
    selected: bool

    @classmethod
    def of(cls, shown: Mapping[str, Any]) -> Self:
        pod, statuses = Pod.of(shown), shown.get("status", {}).get("containerStatuses", ())
        started = {each["name"]: each["containerID"] for each in statuses if each.get("started")}
        restarts = {each["name"]: each["restartCount"] for each in statuses}
        return cls(pod.name, pod, started, restarts, selected=shown["metadata"]["labels"][SELECTOR_LABEL] == NAME)


class RoutingObserver:
    """Whoever injects a fault records it in `broken`, `stalled`, `without_api` or `full`.

    The watch has no label selector, so it also shows a pod that the Services no longer select.
    """

    def __init__(self, example: WebExample) -> None:
        self.broken: set[str] = set()
        """IDs of the containers that the test has killed, frozen or made unready."""
        self.stalled: set[str] = set()
        """Names of the pods whose agents the test has frozen."""
        self.without_api: set[str] = set()
        """Names of the pods and nodes that the test has cut off from the Kubernetes API."""
        self.full: set[str] = set()
        """Names of the pods whose volumes the test has filled."""
        self._release = release = example.release
        self._service = example.service
        self.pods = Watch(release.access, f"/api/v1/namespaces/{release.namespace}/pods", PodContainers.of)
        self._visits: list[Future[Sample]] = []
        self._handovers: tuple[PastHandover, ...] = ()
        self._elected_at: dict[str | None, float] = {}
        """When a pod was first seen with the leader label, by term."""
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self.pods.start()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()
        self.pods.stop()

    def samples(self) -> list[Sample]:
        """Return the samples of this round, up to the first connection that is still pending."""
        assert self._thread.is_alive(), "the client has stopped"
        return [each.result() for each in takewhile(Future.done, self._visits.copy())]

    def judgement(self) -> Judgement:
        """Judge this round so far."""
        return judge(self.samples(), self._handovers)

    def end_round(self) -> tuple[list[Sample], Judgement]:
        """Return the samples of this round and their judgement. The last sample also begins the next round."""
        samples = self.samples()
        judgement = judge(samples, self._handovers)
        self._handovers = judgement.handovers
        del self._visits[: max(0, len(samples) - 1)]
        return samples, judgement

    def _run(self) -> None:
        with ThreadPoolExecutor(32) as threads:
            while not self._ended.wait(INTERVAL_S):
                self._visits.append(threads.submit(self._visit, time.monotonic()))

    def _visit(self, at: float) -> Sample:
        members = tuple(self._member(shown, at) for _, shown in sorted(self.pods.state.items()))
        sample = Sample(at, members, voters=max(len(MEMBERS), len(members)))
        try:
            answer = self._release.json(self._service, "/", Visitors.TIMEOUT_S)
        except Unanswered:
            return sample
        return sample._replace(answered_by=answer["pod"], served=answer["role"] == "leader")

    def _member(self, shown: PodContainers, at: float) -> MemberState:
        pod, agent = shown.pod, shown.started.get(AGENT)
        reaches_api = self.without_api.isdisjoint((pod.name, pod.node))
        leads = pod.role == "leader"
        led_s = at - self._elected_at.setdefault(pod.term, at) if leads else 0.0
        if not reaches_api and not leads:  # it may have been elected, and cannot set its label
            with suppress(Unanswered):
                leads = self._release.leader_state(pod, Visitors.TIMEOUT_S) is not None
        return MemberState(
            pod.name,
            agent=None if pod.terminating or agent in self.broken else agent,
            ready=pod.ready,
            leads=leads,
            broken=shown.started.get(CONTAINER) in self.broken,
            reaches_api=reaches_api,
            stalled=pod.name in self.stalled,
            selected=shown.selected,
            volume_full=pod.name in self.full,
            led_s=led_s,
        )
