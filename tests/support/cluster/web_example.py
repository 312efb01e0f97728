"""The web server of `examples/web` in the agents' pods, and clients that connect to it through its Service."""

import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple, Self

from tests.support import timeouts
from tests.support.cluster.cluster_access import CHART, Access, Image, Place
from tests.support.cluster.raftq_release import Release, namespace
from tests.support.cluster.route_history import Changed
from tests.support.paths import REPOSITORY
from tests.support.waiting import Unanswered, eventually

EXAMPLE = REPOSITORY / "examples" / "web"
CONTAINER = "web"
PORT = 8080
AGENT = "agent"
HOLD_S = 15.0
"""Default time for which a leader without a quorum keeps its label, according to the manual."""
_PROOFS = 20
"""Number of consecutive answers that show that a Service routes to one pod, and no longer to two."""


class WebExample:
    """A release with the quick start's web server, behind `leaderPorts` and behind the example's own Service."""

    def __init__(
        self, release: Release, image: Image, *values: str, chart: Path = CHART, leader_ports: Sequence[int] = (PORT,)
    ) -> None:
        self.release = release
        release.kubectl("create", "configmap", "web", f"--from-file={EXAMPLE / 'server.py'}")
        release.kubectl("apply", "--filename", str(EXAMPLE / "service.yaml"))
        example = ("--values", str(EXAMPLE / "values.yaml"), "--set-string", f"extraContainers[0].image={image.name}")
        ports = [f"--set-json=leaderPorts={list(leader_ports)}"] if leader_ports else []
        release.install(image, *example, *ports, *values, chart=chart)
        self.service = release.services["web"]
        release.user_services = (self.service.name,)

    def answering_pod(self) -> str:
        """Return the pod that answers a new connection to the Service. Raises `Unanswered`."""
        pod: str = self.release.json(self.service, "/")["pod"]
        return pod

    def wait_routed(self, *, away_from: str = "") -> str:
        """Wait until the Service routes to the server of the pod that leads, and return that pod."""

        def routed() -> str | None:
            leader = self.release.leading()
            return leader.name if leader and away_from != leader.name == self.answering_pod() else None

        return eventually(routed, "the Service web to route to the leader", timeouts.RECOVERY_S)

    def wait_routed_to_leader_only(self) -> str:
        """Wait like `wait_routed`, and until kube-proxy has also dropped the former leader's address."""

        def routed() -> str | None:
            leader = self.release.wait_settled().name
            return leader if all(self.answering_pod() == leader for _ in range(_PROOFS)) else None

        return eventually(routed, "the Service web to route only to the leader", timeouts.RECOVERY_S)

    def set_ready(self, pod: str, ready: bool) -> None:
        command = ("rm", "-f") if ready else ("touch",)
        self.release.kubectl("exec", pod, "--container", CONTAINER, "--", *command, "/tmp/unready")

    def break_all(self, seconds: float) -> int:
        """Make every server unready, the leader's first. Return the number of elections in the given time."""
        release = self.release
        first = release.wait_settled()
        for pod in sorted(release.members, key=lambda name: name != first.name):
            self.set_ready(pod, False)
        time.sleep(seconds)
        return eventually(release.leading, "a leader", timeouts.RECOVERY_S).term - first.term

    def marked_unready_at(self, pod: str, since: float) -> float | None:
        """Return the time at which the watch first showed the pod as not Ready, if it did."""
        changes = (each for each in self.release.watch.pods.history if isinstance(each, Changed))
        return next((at for at, shown in changes if at >= since and shown.name == pod and not shown.ready), None)

    def wait_marked_unready(self, pod: str, since: float) -> float:
        return eventually(lambda: self.marked_unready_at(pod, since), f"{pod} to become unready")

    def replace(self, pod: str) -> None:
        """Replace a pod, which resets its restart back-off and makes the cluster forget its handovers."""
        self.release.kubectl("delete", "pod", pod, "--grace-period=1")
        self.release.wait_settled()


@contextmanager
def installed(
    access: Access, image: Image, *values: str, leader_ports: Sequence[int] = (PORT,)
) -> Iterator[WebExample]:
    """Install the example in a namespace of its own. At the end, check that traffic never had two leaders."""
    with namespace("web") as name, Release(access, name) as release:
        yield WebExample(release, image, *values, leader_ports=leader_ports)
        release.assert_never_two_leaders()


class Attempt(NamedTuple):
    started_at: float
    pod: str | None
    """The pod that answered, or `None` if the request failed."""
    failure: str = ""


class Visitors:
    """Opens a new connection at a fixed interval, whether or not the earlier ones have been answered."""

    INTERVAL_S = 0.02
    TIMEOUT_S = 0.9
    """Shorter than the second after which TCP repeats a connection attempt, which would hide a failure."""

    def __init__(self, access: Access, place: Place) -> None:
        self._visits: list[Future[Attempt]] = []
        self._access = access
        self._place = place
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    @property
    def attempts(self) -> list[Attempt]:
        return [each.result() for each in self._visits]

    @property
    def failed_s(self) -> float:
        """Total time in which new connections failed."""
        return sum(later.started_at - each.started_at for each, later in pairwise(self.attempts) if each.pod is None)

    @property
    def failed_at(self) -> list[float]:
        """When each of the failed connections was opened. Fails unless the visits outlasted the outage."""
        attempts = self.attempts
        assert attempts, "no connection was opened"
        assert attempts[-1].pod is not None, "the last connection failed"
        return [each.started_at for each in attempts if each.pod is None]

    def _run(self) -> None:
        with ThreadPoolExecutor(64) as threads:
            while not self._ended.wait(self.INTERVAL_S):
                self._visits.append(threads.submit(self._visit))

    def _visit(self) -> Attempt:
        started_at = time.monotonic()
        try:
            answer = self._access.ask(self._place, "GET", "/", timeout_s=self.TIMEOUT_S)
        except Unanswered as error:
            return Attempt(started_at, None, f"{error} after {time.monotonic() - started_at:.2f} s")
        if answer.status != 200:
            return Attempt(started_at, None, f"status {answer.status}")
        return Attempt(started_at, answer.json()["pod"])


class PatientVisitors(Visitors):
    """Waits for a slow answer, because a connection may wait in the proxy, and a rollout loads a small machine."""

    INTERVAL_S = 0.05
    TIMEOUT_S = 5.0
