"""A client pod of the web example that has neither timeouts nor TCP keep-alive, as with most libraries' defaults."""

import json
from itertools import pairwise
from typing import NamedTuple

from tests.support import timeouts
from tests.support.cluster.cluster_access import Image, Object
from tests.support.cluster.raftq_release import Release
from tests.support.waiting import eventually

_PROGRAM = r"""
import http.client, json, signal, sys, threading, time

def visit(name, kind, address):
    connection = http.client.HTTPConnection(address)
    while True:
        try:
            connection.request("GET", "/", headers={"Connection": "close"} if kind == "new" else {})
            answer = json.load(connection.getresponse())
        except (OSError, http.client.HTTPException):
            connection.close()
            answer = {"pod": None}
        sys.stdout.write(json.dumps([name, answer["pod"], answer.get("term")]) + "\n")
        sys.stdout.flush()
        time.sleep(0.1)

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
for name in sys.argv[1:]:
    threading.Thread(target=visit, args=[name, *name.split()], daemon=True).start()
signal.pause()
"""


class Answer(NamedTuple):
    pod: str | None
    """The pod that answered, or `None` if the request failed."""
    term: int | None


class UntunedClient:
    """Sends ten requests a second on each route, and reconnects after an error.

    A route is `open HOST:PORT` for one connection that stays open, or `new HOST:PORT` for a connection per request.
    """

    def __init__(self, release: Release, image: Image, name: str, routes: list[str], **spec: object) -> None:
        """Start the pod `name` with these further fields in its spec."""
        self._release = release
        self._name = name
        container = {
            "name": "client",
            "image": image.name,
            "command": ["python3", "-c", _PROGRAM, *routes],
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        }
        security = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
        spec |= {"containers": [container], "securityContext": security}
        pod: Object = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
        release.kubectl("create", "--filename=-", feed=json.dumps(pod))
        release.kubectl("wait", f"pod/{name}", "--for=condition=Ready", f"--timeout={timeouts.CONDITION_S:g}s")

    def answers(self, route: str) -> list[Answer]:
        lines = self._release.kubectl("logs", self._name, "--container=client").splitlines()
        return [Answer(*answer) for name, *answer in map(json.loads, lines) if name == route]

    def failures(self, route: str) -> int:
        return sum(each.pod is None for each in self.answers(route))

    def answered_at(self, route: str) -> list[float]:
        """Return the monotonic times of the answers on a route."""
        entries = [(at, *json.loads(text)) for at, text in self._release.timed_log(self._name, "client")]
        return [at for at, name, pod, _ in entries if name == route and pod]

    def longest_pause_s(self, route: str) -> float:
        """Return the longest time between two answers on a route."""
        return max(later - earlier for earlier, later in pairwise(self.answered_at(route)))

    def wait_on_leader(self, route: str) -> Answer:
        """Wait for a further answer on a route that comes from the leader in its current term, and return it."""
        seen = len(self.answers(route))

        def answer_of_leader() -> Answer | None:
            leader = self._release.leading()
            expected = leader and Answer(leader.name, leader.term)
            return expected if self.answers(route)[seen:][-1:] == [expected] else None

        return eventually(answer_of_leader, f"the leader to answer on {route}", timeouts.RECOVERY_S, every_s=0.3)

    def close(self) -> None:
        self._release.kubectl("delete", "pod", self._name, "--grace-period=1")
