"""Ordinary upgrades through `raftq sidecar`, under traffic to both leader Services and to the user's own Service."""

import json
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import pytest
import yaml

from tests.soak.checked_clients import CheckedClients
from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.admission import admission_policies
from tests.support.cluster.cluster_access import HTTP_PORT, Access, Image, Object, Place, run
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import Release, namespace
from tests.support.cluster.web_example import PatientVisitors
from tests.support.deploy.own_statefulset import STORE, store_chart
from tests.support.deploy.rendered_chart import parse
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HELM_3
from tests.support.releases.released_main import RELEASE, source_of
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(3 * timeouts.LONG_CLUSTER_TEST_S)]

OWN, BY_LABEL, DIRECT, COPY = "web", "store-leader", "store-leader-direct", "copy"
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
            return is_current and counts == {replicas} and len(self.release.watch.pods.state) == replicas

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

    @contextmanager
    def loses_no_write(self, steps: str) -> Iterator[None]:
        """Write through a Service of all agents, and check every answer."""
        spec = {"selector": self.release.get("service", OWN)["spec"]["selector"], "ports": [{"port": HTTP_PORT}]}
        service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": AGENTS}, "spec": spec}
        self.release.kubectl("create", "--filename=-", feed=json.dumps(service))
        with CheckedClients(self.release, self.place(AGENTS, HTTP_PORT)) as clients:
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


@pytest.fixture
def release(access: Access) -> Iterator[Release]:
    """Watch the namespace, and show the store's pods after a failure. The raftq chart is not installed."""
    with namespace("upgrades") as name, admission_policies(name), Release(access, name) as release:
        release.members = ("store-0", "store-1", "store-2")
        release.auth_secret = "store-raftq-auth"
        yield release
        release.watch.assert_never_two_leaders(BY_LABEL, DIRECT)


@pytest.fixture
def user(tool: str, release: Release, tmp_path: Path, figures: list[str]) -> User:
    return User(tool, release, tmp_path, figures)


@pytest.mark.needs_image.with_args(images.derived, REPOSITORY / "tests/support/cluster/other_user")
@pytest.mark.parametrize(
    ("tool", "has_claim"), [("kubectl", False), pytest.param("helm3", True, marks=HELM_3.mark), ("helm", False)]
)
def test_ordinary_upgrades_fail_no_connection_to_the_leader(
    user: User, image: Image, extra_image: Image, has_claim: bool
) -> None:
    options = [f"--image={image.name}", *([] if has_claim else ["--add-claim"])]
    version = Version(image.name, has_claim=has_claim)
    user.deploy(version, *options)
    user.wait_rolled_out()

    def upgrade(step: str, **changes: object) -> None:
        nonlocal version
        version = replace(version, **changes)
        with user.loses_no_connection(step, BY_LABEL, DIRECT):
            user.deploy(version, *options)

    upgrade("a new image", image=extra_image.name)

    # kube-proxy refuses connections to any Service for a moment after a rename, so the count begins after that moment.
    # The user's own Service then fails until a new pod has the container port's new name.
    user.deploy(replace(version, port_name="site", is_held=True), *options)
    time.sleep(2)  # kube-proxy applies the rename
    upgrade("a renamed port", port_name="site")

    # The added port comes first, so it takes over the proxy's port 17080.
    upgrade("an added port", other_ports=({"name": "admin", "port": 9080},))
    for service in (BY_LABEL, DIRECT):
        user.wait_served(service, 9080, port=9080)

    upgrade("more pods", replicas=5)
    upgrade("fewer pods", replicas=3)

    upgrade("a moved port", port=9090)
    user.wait_served(BY_LABEL, 9090)
    with user.loses_no_connection("a rollback", BY_LABEL, DIRECT):
        user.roll_back()
    user.wait_served(BY_LABEL, 8080)

    with user.loses_no_connection("the removal of the agent", OWN):
        if not has_claim:  # Kubernetes cannot remove a volume claim template
            user.release.kubectl("delete", "statefulset", "store", "--cascade=orphan")
        user.deploy(replace(version, port=8080))
    for pod in user.release.members:
        assert [each["name"] for each in user.release.get("pod", pod)["spec"]["containers"]] == ["server"]


@pytest.mark.needs_image.with_args(images.released, RELEASE)
@pytest.mark.parametrize(("tool", "options"), [("helm", []), ("kubectl", ["--no-proxy"])], ids=["proxy", "no-proxy"])
def test_output_of_the_released_filter_is_upgraded_without_a_failed_connection(
    user: User, image: Image, extra_image: Image, options: list[str]
) -> None:
    """With the proxy, the release is then rolled back. Without it, the proxy is added."""
    version = Version(image.name, other_ports=tcp_and_udp("dns", 5353), peer_ports=tcp_and_udp("gossip", 7946))
    user.deploy(version, f"--image={extra_image.name}", *options, source=source_of(RELEASE))
    user.wait_rolled_out()
    spec = user.release.get("service", BY_LABEL)["spec"]
    copied = {field: spec[field] for field in ("selector", "ports", "publishNotReadyAddresses") if field in spec}
    copy = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": COPY}, "spec": copied}
    user.release.kubectl("create", "--filename=-", feed=json.dumps(copy))
    services = (BY_LABEL, DIRECT, COPY)

    second_step = "an added proxy" if options else f"the rollback to {RELEASE}"
    with user.loses_no_write(f"the upgrade from {RELEASE} and {second_step}"):
        with user.loses_no_connection(f"the upgrade from {RELEASE}", *services):
            user.deploy(version, f"--image={image.name}", *options)
        eventually(lambda: not any(map(user.unresolved_ports, services)), "an endpoint for every port")

        with user.loses_no_connection(second_step, *services):
            if options:
                user.deploy(version, f"--image={image.name}")
            else:
                user.roll_back()
        eventually(lambda: not any(map(user.unresolved_ports, services)), "an endpoint for every port")


@pytest.mark.needs_image.with_args(images.released, RELEASE)
@pytest.mark.parametrize("tool", ["kubectl"])
def test_output_of_the_released_filter_is_upgraded_and_rolled_back_under_enforced_policies(
    user: User, image: Image, extra_image: Image, faults: Faults
) -> None:
    """Failed connections to the application are not counted, because a policy admits a new pod only after a moment."""
    version = Version(image.name, is_restricted=True)
    with faults.enforced_policies():
        user.deploy(version, f"--image={extra_image.name}", source=source_of(RELEASE))
        user.wait_rolled_out()
        assert user.release.get("networkpolicy", "store-raftq")
        with user.loses_no_write(f"the upgrade from {RELEASE} and the rollback, with enforced policies"):
            for step in (partial(user.deploy, version, f"--image={image.name}"), user.roll_back):
                step()
                user.wait_rolled_out()
                user.wait_served(BY_LABEL)
