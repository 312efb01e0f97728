"""The value `leaderPorts`: a crash of the application, its user, and upgrades under traffic.

The application's image has the user 1000, and the namespaces enforce the restricted Pod Security Standard.
"""

import json
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path

import pytest

from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import CHART, Access, Image, Place, helm
from tests.support.cluster.raftq_release import BY_LABEL, DIRECT, NAME, Release, namespace
from tests.support.cluster.web_example import PatientVisitors
from tests.support.paths import REPOSITORY
from tests.support.waiting import eventually

OTHER_USER = REPOSITORY / "tests" / "support" / "cluster" / "other_user"
pytestmark = [pytest.mark.long, pytest.mark.needs_image.with_args(images.derived, OTHER_USER)]

SERVER = """
import http.server, json, os, signal, threading, time

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        with open(os.open("/files/visits", os.O_CREAT | os.O_WRONLY | os.O_APPEND, 0o600), "w") as visits:
            visits.write(".")
        body = json.dumps({"pod": os.environ["HOSTNAME"], "user": os.getuid()}).encode()
        is_misrouted = self.headers["Host"].endswith(":9080") and self.server.server_port != 9080
        self.send_response(421 if is_misrouted else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass

signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
while os.path.exists("/files/crashed"):
    time.sleep(0.1)
http.server.ThreadingHTTPServer.request_queue_size = 1024
for port in (8080, 9080):
    threading.Thread(target=http.server.ThreadingHTTPServer(("", port), Handler).serve_forever).start()
while not os.path.exists("/files/crashed"):
    time.sleep(0.1)
os._exit(1)
"""
"""Writes to a file that only its owner may use. It exits, and stays down, once the file `crashed` exists.

A request for the Service port 9080 fails if it reaches the other server.
"""
WEB = {"port": 80, "targetPort": "web"}
OLDER_VALUES = {
    "proxy": {"ports": [{"name": "web-proxy", "port": 8081, "targetPort": 8080}]},
    "service": {"extraPorts": [{"name": "web", "port": 80, "targetPort": "web-proxy"}], "directHttpApi": False},
}


class Application:
    """Installs and upgrades the server. Each call replaces all values, as a changed values file does."""

    def __init__(self, release: Release, image: Image, own_image: Image, folder: Path) -> None:
        self.release = release
        self.requests = 0
        """The least number of requests that a Service got in `visited`."""
        self._own_image = own_image
        self._image = image
        self._file = folder / "values.json"

    def apply(self, *, is_rendered: bool = False, port_name: str = "web", **values: object) -> None:
        """With `is_rendered`, render the chart without access to the cluster and apply the result, as Argo CD does."""
        container = {
            "name": "web",
            "image": self._own_image.name,
            "command": ["python3", "-c", SERVER],
            "ports": [{"name": port_name, "containerPort": 8080}],
            "readinessProbe": {"httpGet": {"port": port_name}, "periodSeconds": 1, "timeoutSeconds": 3},
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
            "volumeMounts": [{"name": "files", "mountPath": "/files"}],
        }
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}}}
        claims = [{"metadata": {"name": "files"}, "spec": claim}]
        values |= {"extraContainers": [container], "extraVolumeClaimTemplates": claims}
        self._file.write_text(json.dumps(values))
        options = ("--namespace", self.release.namespace, "--values", self._file, *self._image.settings)
        if is_rendered:
            self.release.kubectl("apply", "--filename=-", feed=helm("template", NAME, CHART, "--skip-tests", *options))
        else:
            helm("upgrade", "--install", NAME, CHART, *options)
        self.release.wait_rolled_out()
        self.release.wait_settled()

    def add_service(self, name: str, target: str | int, port: int = 80, **selector: str) -> None:
        ports = [{"port": port, "targetPort": target}]
        spec = {"selector": {"app.kubernetes.io/name": "raftq", **selector}, "ports": ports}
        service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}
        self.release.kubectl("create", "--filename=-", feed=json.dumps(service))

    def wait_served(self, service: str, port: int = 80) -> Place:
        address = self.release.get("service", service)["spec"]["clusterIP"]
        place = Place("services", self.release.namespace, service, address, port)
        eventually(lambda: self.release.json(place, "/"), f"an answer from {service}:{port}")
        return place

    @contextmanager
    def visited(self, *services: str, port: int = 80) -> Iterator[dict[str, int]]:
        """Send requests to the Services. The result then has the number of failures of each."""
        failures: dict[str, int] = {}
        places = [self.wait_served(each, port) for each in services]
        with ExitStack() as stack:
            visitors = {each.name: stack.enter_context(PatientVisitors(self.release.access, each)) for each in places}
            yield failures
            time.sleep(2)  # kube-proxy applies the last change
        failures |= {name: len(each.failed_at) for name, each in visitors.items()}
        self.requests = min(len(each.attempts) for each in visitors.values())

    def user(self) -> int:
        return int(self.release.json(self.wait_served(BY_LABEL), "/")["user"])


@pytest.fixture
def release(access: Access) -> Iterator[Release]:
    with namespace("leaderports") as name, Release(access, name) as release:
        yield release
        release.assert_never_two_leaders()


@pytest.fixture
def application(release: Release, image: Image, extra_image: Image, tmp_path: Path) -> Application:
    return Application(release, image, extra_image, tmp_path)


def is_refused(place: Place) -> bool:
    try:
        socket.create_connection((place.address, place.port), timeouts.CONDITION_S).close()
    except OSError:
        return True
    return False


def test_neither_service_refuses_a_connection_when_the_application_crashes(
    application: Application, release: Release, figures: list[str]
) -> None:
    """The pause keeps the leadership in the broken pod, so that the control is certain to lose its endpoint."""
    application.apply(leaderPorts=[WEB])
    assert application.user() == 1000
    application.add_service("control", "raftq-tcp-8080", role="leader")
    places = [application.wait_served(each) for each in (BY_LABEL, DIRECT, "control")]
    leader = release.wait_settled().name
    raftq = ("exec", f"service/{BY_LABEL}", "--container=agent", "--", "raftq")
    release.kubectl(*raftq, "pause")

    refusals = dict.fromkeys(places, 0)

    def connect_to_all() -> None:
        with ThreadPoolExecutor() as threads:
            for place, refused in zip(places, threads.map(is_refused, places), strict=True):
                refusals[place] += refused

    def control_is_refused() -> bool:
        connect_to_all()
        return refusals[places[-1]] >= 5

    def leader_has_moved() -> bool:
        connect_to_all()
        return release.pods[leader].role == "follower"

    release.kubectl("exec", leader, "--container=web", "--", "touch", "/files/crashed")
    eventually(control_is_refused, "refusals by a Service without publishNotReadyAddresses")
    release.kubectl(*raftq, "resume")
    eventually(leader_has_moved, "a handover", timeouts.RECOVERY_S)
    assert all(release.json(each, "/", timeouts.CONDITION_S)["pod"] != leader for each in places[:2])
    counts = {place.name: count for place, count in refusals.items()}
    figures.append(f"refused connections after a crash of the application: {counts}")
    assert (counts[BY_LABEL], counts[DIRECT]) == (0, 0)


def test_port_is_added_without_a_failed_request(application: Application, figures: list[str]) -> None:
    """Both ports of the application would get the proxy's port 17080, and the new one comes first."""
    application.apply(leaderPorts=[WEB])
    application.add_service("control", "web")
    with application.visited(BY_LABEL, DIRECT, "control") as failures:
        application.apply(leaderPorts=[9080, WEB])
    figures.append(f"failures in {application.requests} requests each while a port is added: {failures}")
    assert not any(failures.values())
    for service in (BY_LABEL, DIRECT):
        application.wait_served(service, 9080)


@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_rendered_manifests_move_the_proxys_port_without_a_failed_request(
    application: Application, release: Release, figures: list[str]
) -> None:
    """Without access to the cluster, the lower port takes the proxy's port 17080 from 9080, and then returns it."""
    application.apply(is_rendered=True, leaderPorts=[9080])
    application.add_service("control", 9080, port=9080)
    for entries, number in (([9080, 8080], 17081), ([9080], 17080)):
        with application.visited(BY_LABEL, DIRECT, "control", port=9080) as failures:
            application.apply(is_rendered=True, leaderPorts=entries)
        figures.append(f"failures in {application.requests} requests each, rendered with {entries}: {failures}")
        assert not any(failures.values())
        assert release.get("service", DIRECT)["spec"]["ports"][0]["targetPort"] == number
        for service, port in product((BY_LABEL, DIRECT), entries):
            application.wait_served(service, port)


def test_older_values_move_to_leader_ports_without_a_failed_request(
    application: Application, release: Release, figures: list[str]
) -> None:
    """The annotation forces a rollout, which the move alone does not need."""
    application.apply(**OLDER_VALUES)
    application.add_service("control", "web")
    application.add_service("own", "web-proxy", role="leader")
    with application.visited(BY_LABEL, DIRECT, "own", "control") as failures:
        application.apply(leaderPorts=[WEB], podAnnotations={"version": "2"})
    figures.append(f"failures in {application.requests} requests each during the move to leaderPorts: {failures}")
    assert not any(failures.values())
    assert application.user() == 65532


@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_port_takes_and_returns_the_name_http_without_a_failed_request(
    application: Application, release: Release, figures: list[str]
) -> None:
    application.apply(leaderPorts=[WEB])
    application.add_service("control", 8080)
    for name in ("http", "web"):
        with application.visited(BY_LABEL, DIRECT, "control") as failures:
            application.apply(port_name=name, leaderPorts=[WEB | {"targetPort": name}])
        figures.append(f"failures in {application.requests} requests each, with a port named {name}: {failures}")
        assert not any(failures.values())
        release.kubectl("exec", f"service/{BY_LABEL}", "--container=agent", "--", "raftq", "doctor")
        helm("test", NAME, "--namespace", release.namespace)


def test_exposed_services_have_no_port_of_the_agents(application: Application, release: Release) -> None:
    application.apply(leaderPorts=[WEB], service={"leaderType": "NodePort", "directType": "NodePort"})
    for service in (BY_LABEL, DIRECT):
        assert [each["port"] for each in release.get("service", service)["spec"]["ports"]] == [80]
        application.wait_served(service)
    release.kubectl("exec", f"service/{BY_LABEL}", "--container=agent", "--", "raftq", "doctor")
    helm("test", NAME, "--namespace", release.namespace)
