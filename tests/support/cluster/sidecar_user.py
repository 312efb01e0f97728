"""A user who deploys a StatefulSet with a web server through `raftq sidecar`."""

import json
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import yaml

from tests.soak.checked_clients import CheckedClients
from tests.support import timeouts
from tests.support.cluster.cluster_access import HTTP_PORT, Object, Place, run
from tests.support.cluster.raftq_release import Release
from tests.support.cluster.tls_access import TlsAccess
from tests.support.cluster.web_example import PatientVisitors
from tests.support.deploy.own_statefulset import STORE, store_chart
from tests.support.deploy.rendered_chart import parse
from tests.support.paths import REPOSITORY
from tests.support.waiting import eventually

OWN, BY_LABEL, DIRECT = "web", "store-leader", "store-leader-direct"
AGENTS = "agents"
SERVER = """
import http.server, json, os, signal, sys, threading

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = json.dumps({"pod": os.environ["HOSTNAME"], "port": self.server.server_port}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass

signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
http.server.ThreadingHTTPServer.request_queue_size = 1024
for port in sys.argv[1:]:
    threading.Thread(target=http.server.ThreadingHTTPServer(("", int(port)), Handler).serve_forever).start()
signal.pause()
"""
POLICY = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "clients"},
    "spec": {"podSelector": {}, "ingress": [{"ports": [{"port": HTTP_PORT, "endPort": 65535}]}]},
}


def tcp_and_udp(name: str, number: int) -> tuple[Object, ...]:
    return tuple({"name": f"{name}-{each.lower()}", "port": number, "protocol": each} for each in ("TCP", "UDP"))


@dataclass(frozen=True)
class Version:
    """One version of the user's manifests. The Service `web` leads from port 80 to a named container port."""

    image: str
    port: int = 8080
    port_name: str = "web"
    other_ports: tuple[Object, ...] = ()
    peer_ports: tuple[Object, ...] = ()
    """Ports that only the headless Service has."""
    replicas: int = 3
    is_held: bool = False
    """Whether a partition keeps the rollout from starting."""
    has_claim: bool = True
    is_restricted: bool = False
    """Whether a NetworkPolicy closes the Raft port, so that only the filter's policy admits the members."""

    def manifests(self) -> str:
        objects = parse(STORE.replace(", namespace: shop", ""))
        headless, statefulset = objects.one("Service"), objects.one("StatefulSet")
        ports = [*self.other_ports, {"name": self.port_name, "port": 80, "targetPort": self.port_name}]
        headless["spec"]["ports"] = [*ports, *self.peer_ports]
        own = headless | {"metadata": {"name": OWN}, "spec": {"selector": headless["spec"]["selector"], "ports": ports}}
        [server] = objects.pod()["spec"]["containers"]
        numbers = {self.port, *(each["port"] for each in self.other_ports)}
        server |= {
            "image": self.image,
            "command": ["python3", "-c", SERVER, *map(str, sorted(numbers))],
            "workingDir": "/",
            "ports": [{"name": self.port_name, "containerPort": self.port}],
            "readinessProbe": {"tcpSocket": {"port": self.port}, "periodSeconds": 1, "timeoutSeconds": 5},
        }
        statefulset["spec"] |= {
            "replicas": self.replicas,
            "updateStrategy": {"rollingUpdate": {"partition": self.replicas if self.is_held else 0}},
        }
        if not self.has_claim:
            del statefulset["spec"]["volumeClaimTemplates"], server["volumeMounts"]
        own_objects = [headless, own, statefulset, *([POLICY] if self.is_restricted else [])]
        return yaml.safe_dump_all(json.loads(json.dumps(own_objects)))  # without anchors


class User:
    """Deploys with `kubectl`, `helm3` or `helm`, and watches what the clients get."""

    def __init__(self, tool: str, release: Release, folder: Path, figures: list[str]) -> None:
        self.tool = tool
        self.release = release
        self._folder = folder
        self._figures = figures
        self._applied: list[str] = []
        if tool == "helm":
            self._run("helm", "plugin", "install", REPOSITORY / "deploy/helm/raftq-plugin")

    def _run(self, *words: str | Path, source: Path = REPOSITORY, feed: str | None = None) -> str:
        """Run a command, with the `raftq` of the checkout `source`."""
        return run("env", f"HELM_DATA_HOME={self._folder}", f"PYTHONPATH={source / 'src'}", *words, feed=feed)

    def deploy(self, version: Version, *options: str, source: Path = REPOSITORY) -> None:
        """Deploy through the filter with these options, or without the filter if there are none."""
        manifests = version.manifests()
        if self.tool == "kubectl":
            if options:
                raftq = Path(sys.executable).with_name("raftq")
                manifests = self._run(raftq, "sidecar", *options, source=source, feed=manifests)
            self._apply(manifests)
            return
        words = ["upgrade", "--install", "store", store_chart(self._folder, manifests)]
        if options:
            words += ["--post-renderer=raftq", *(f"--post-renderer-args={each}" for each in ("sidecar", *options))]
        self._run(self.tool, *words, "--namespace", self.release.namespace, source=source)

    def _apply(self, manifests: str) -> None:
        self.release.kubectl("apply", "--filename=-", feed=manifests)
        self._applied.append(manifests)

    def roll_back(self) -> None:
        if self.tool == "kubectl":
            self._apply(self._applied[-2])
        else:
            self._run(self.tool, "rollback", "store", "--namespace", self.release.namespace)

    def wait_rolled_out(self) -> None:
        def is_rolled_out() -> bool:
            found = self.release.get("statefulset", "store")
            status, replicas = found["status"], found["spec"]["replicas"]
            counts = {status.get(each) for each in ("replicas", "readyReplicas", "updatedReplicas")}
            is_current = status.get("observedGeneration") == found["metadata"]["generation"]
            pods = [name for name in self.release.watch.pods.state if name.startswith("store-")]
            return is_current and counts == {replicas} and len(pods) == replicas

        eventually(is_rolled_out, "the rollout", timeouts.LONG_CLUSTER_TEST_S, every_s=1.0)

    def place(self, service: str, port: int = 80) -> Place:
        address = self.release.get("service", service)["spec"]["clusterIP"]
        return Place("services", self.release.namespace, service, address, port)

    def wait_served(self, service: str, target: int | None = None, port: int = 80) -> None:
        """Wait until a port of a Service answers, from the application's port `target` if that is given."""
        place = self.place(service, port)
        eventually(lambda: target in (None, self.release.json(place, "/")["port"]), f"an answer from {service}:{port}")

    @contextmanager
    def loses_no_connection(self, step: str, *services: str) -> Iterator[None]:
        """Visit `services` and the user's own Service until the rollout has ended. None of `services` may fail."""
        for each in services:
            self.wait_served(each)
        places = {name: self.place(name) for name in (OWN, *services)}
        with ExitStack() as stack:
            access = self.release.access
            visitors = {name: stack.enter_context(PatientVisitors(access, each)) for name, each in places.items()}
            yield
            self.wait_rolled_out()
            time.sleep(2)  # kube-proxy applies the last change
        failed_at = {name: [round(at, 2) for at in each.failed_at] for name, each in visitors.items()}
        counts = {name: len(each) for name, each in failed_at.items()}
        self._figures.append(f"{self.tool}, {step}: failures in {len(visitors[OWN].attempts)} connections: {counts}")
        assert not any(counts[each] for each in services), f"{step}: {failed_at}\n{self.release.watch.story()}"

    def expose_agents(self) -> Place:
        """Create a Service of all agents, and return its address. Their certificates do not have its name."""
        self.release.client_access = TlsAccess(self.release.access, self.release.ca, "localhost")
        spec = {"selector": self.release.get("service", OWN)["spec"]["selector"], "ports": [{"port": HTTP_PORT}]}
        service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": AGENTS}, "spec": spec}
        self.release.kubectl("create", "--filename=-", feed=json.dumps(service))
        return self.place(AGENTS, HTTP_PORT)

    @contextmanager
    def loses_no_write(self, steps: str) -> Iterator[None]:
        """Write through a Service of all agents, and check every answer."""
        with CheckedClients(self.release, self.expose_agents()) as clients:
            yield
            clients.wait_continued()
        clients.assert_correct()
        self._figures.append(f"{self.tool}, {steps}: {clients}")

    def unresolved_ports(self, service: str) -> set[str]:
        """Return the names of the Service's ports that have no endpoint."""
        selector = f"--selector=kubernetes.io/service-name={service}"
        slices = json.loads(self.release.kubectl("get", "endpointslices", selector, "--output=json"))["items"]
        published = {port["name"] for each in slices if each["endpoints"] for port in each["ports"] or ()}
        return {each["name"] for each in self.release.get("service", service)["spec"]["ports"]} - published
