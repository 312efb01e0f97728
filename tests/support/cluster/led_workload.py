"""A Deployment that knows nothing of Raftq, with a Service, and a leader Service that leads to one of its pods.

Each pod answers every request with its name, and `/primary` only if it has a file of this name in `/tmp`. After SIGTERM
it goes on for two seconds, as web servers do. It takes three seconds to start, so that the agents notice the end of a
killed process before the next one answers: otherwise its pod would lead on.
"""

import json
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Self

from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, Image, Object, Place, kubectl
from tests.support.cluster.deployed_pods import CPU_REQUEST
from tests.support.cluster.route_watch import RouteWatch
from tests.support.waiting import Unanswered, eventually

SOURCE, LEADER = "orders", "orders-leader"
_PROGRAM = """
import http.server, os, signal, socketserver, threading, time
class Answer(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        body = os.environ["HOSTNAME"].encode()
        self.send_response(503 if self.path == "/primary" and not os.path.exists("/tmp/primary") else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *words): pass
class Server(socketserver.ThreadingMixIn, http.server.HTTPServer):
    daemon_threads, request_queue_size = True, 128
signal.signal(signal.SIGTERM, lambda *_: threading.Timer(2, os._exit, [0]).start())
time.sleep(3)
Server(("", 8080), Answer).serve_forever()
"""


class Pod(NamedTuple):
    name: str
    node: str
    address: str


class LedWorkload:
    def __init__(self, access: Access, namespace: str, name: str = SOURCE) -> None:
        self._access = access
        self.namespace = namespace
        self.name = name
        self.leader_service = f"{name}-leader"
        self.kubectl = partial(kubectl, "--namespace", namespace)
        self.watch = RouteWatch(access, namespace)

    def __enter__(self) -> Self:
        """Watch the pods and EndpointSlices of the namespace."""
        self.watch.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.watch.stop()

    def create(self, image: Image, replicas: int = 3, **annotations: str) -> None:
        """`annotations`: those of the leader Service."""
        objects = [
            _deployment(self.name, image.name, replicas),
            _service(self.name, {"app": self.name}),
            _service(
                self.leader_service,
                {"raftq.io/direct": "written-by-the-leader"},
                labels={"raftq.io/leader-of": self.name},
                annotations=annotations,
            ),
        ]
        self.kubectl(
            "apply", "--filename", "-", feed=json.dumps({"kind": "List", "apiVersion": "v1", "items": objects})
        )

    def create_leader_services(self, count: int) -> None:
        """Further ones, `NAME-1-leader` and so on, for the same pods. They are headless: for others, every kube-proxy
        would apply thousands of rules again at each change, and keep the cores busy for minutes."""
        services = [
            _service(
                f"{self.name}-{number}-leader",
                {"raftq.io/direct": "written-by-the-leader"},
                labels={"raftq.io/leader-of": self.name},
                is_headless=True,
            )
            for number in range(1, count + 1)
        ]
        self.kubectl(
            "apply", "--filename", "-", feed=json.dumps({"kind": "List", "apiVersion": "v1", "items": services})
        )

    def wait_ready(self) -> None:
        self.kubectl("rollout", "status", f"deployment/{self.name}", f"--timeout={timeouts.RECOVERY_S:g}s")

    def place(self, service: str) -> Place:
        address = self._access.get(f"/api/v1/namespaces/{self.namespace}/services/{service}")["spec"]["clusterIP"]
        return Place("services", self.namespace, service, address, 80)

    def pods(self) -> dict[str, Pod]:
        found = self._access.get(f"/api/v1/namespaces/{self.namespace}/pods?labelSelector=app={self.name}")["items"]
        return {
            each["metadata"]["name"]: Pod(
                each["metadata"]["name"], each["spec"].get("nodeName", ""), each["status"].get("podIP", "")
            )
            for each in found
            if "deletionTimestamp" not in each["metadata"]
        }

    def events(self, service: str) -> list[Object]:
        """Return the events about a Service."""
        about = f"involvedObject.kind=Service,involvedObject.name={service}"
        return list(self._access.get(f"/api/v1/namespaces/{self.namespace}/events?fieldSelector={about}")["items"])

    def wait_led(self, other_than: str = "", within_s: float = timeouts.CONDITION_S) -> str:
        """Name of the pod that answers through the leader Service."""
        place = self.place(self.leader_service)

        def answering() -> str:
            answer = self._access.ask(place, "GET", "/", timeout_s=0.5)
            name = answer.body.decode().strip()
            return name if answer.status == 200 and name != other_than else ""

        return eventually(answering, f"an answer through {self.leader_service}", within_s, every_s=0.02)

    def assert_readers_follow_leader(self) -> None:
        """Check that all three readers of the leader Service have exactly the pod that answers through it."""
        self.watch.assert_readers_follow(self.wait_led, self.leader_service)

    def time_failover(self, place: Place, leader: str, fault: Callable[[], object] = lambda: None) -> float:
        """Seconds from the fault, or from now, to the first answer of another pod at this place."""
        start = time.monotonic()
        fault()
        while time.monotonic() < start + 120:
            with suppress(Unanswered):
                if self._access.ask(place, "GET", "/", timeout_s=0.1).body.decode() != leader:
                    return time.monotonic() - start
            time.sleep(0.005)
        raise AssertionError(f"no other pod than {leader} answers")


class ConnectionLoad:
    """Clients that ask through a Service without a pause, each time over a new connection."""

    def __init__(self, access: Access, place: Place, clients: int = 4) -> None:
        self.answers: Counter[str] = Counter()
        """By pod."""
        self.failures: list[str] = []
        self.changes: list[str] = []
        """Pods in the order in which they began to answer."""
        self._access = access
        self._place = place
        self._ended = threading.Event()
        self._lock = threading.Lock()
        self._threads = [threading.Thread(target=self._run) for _ in range(clients)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join()

    def _run(self) -> None:
        while not self._ended.wait(0.002):
            try:
                pod = self._access.ask(self._place, "GET", "/", timeout_s=5).body.decode()
            except Unanswered as error:
                with self._lock:
                    self.failures.append(f"{time.strftime('%H:%M:%S')} {error}")
                continue
            with self._lock:
                if pod not in self.answers:
                    self.changes.append(pod)
                self.answers[pod] += 1


def _deployment(name: str, image: str, replicas: int) -> Object:
    labels = {"app": name}
    probe = {"httpGet": {"path": "/", "port": 8080}, "periodSeconds": 1, "timeoutSeconds": 5}
    container = {
        "name": "web",
        "image": image,
        "command": ["python3", "-c", _PROGRAM],
        "ports": [{"containerPort": 8080}],
        "readinessProbe": probe,
        "resources": {"requests": CPU_REQUEST},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    pod = {
        "terminationGracePeriodSeconds": 10,
        "securityContext": {"runAsNonRoot": True, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
        "topologySpreadConstraints": [
            {
                "maxSkew": 1,
                "topologyKey": "kubernetes.io/hostname",
                "whenUnsatisfiable": "ScheduleAnyway",
                "labelSelector": {"matchLabels": labels},
            }
        ],
    }
    template = {"metadata": {"labels": labels}, "spec": pod}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template},
    }


def _service(name: str, selector: dict[str, str], *, is_headless: bool = False, **metadata: dict[str, str]) -> Object:
    ports = [{"name": "http", "port": 80, "targetPort": 8080}]
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name, **metadata},
        "spec": {"selector": selector, "ports": ports, **({"clusterIP": "None"} if is_headless else {})},
    }
