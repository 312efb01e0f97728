"""Deploys examples/fastapi_service. Only the image name and the environment variables differ from its manifests."""

import json
import socket
from collections.abc import Iterator
from contextlib import contextmanager

import yaml

from tests.support import timeouts
from tests.support.cluster.cluster_access import Image
from tests.support.cluster.deployed_pods import DeployedPods
from tests.support.cluster.elected_workload import share_ca
from tests.support.cluster.heartbeat_store import HeartbeatStore
from tests.support.cluster.program_reports import Run
from tests.support.cluster.raftq_release import Release
from tests.support.cluster.route_history import Pod
from tests.support.cluster.route_watch import Watch
from tests.support.paths import REPOSITORY
from tests.support.waiting import eventually

FOLDER = REPOSITORY / "examples" / "fastapi_service"
ELECTION = "jobs"
PORT = 8000
PODS, WORKERS = 3, 4
_INTERVAL_S = 0.01
"""Pause between two writes of the loop. An overlap that is shorter than one write and this pause may go unnoticed."""


class FastApiExample(DeployedPods):
    def __init__(self, release: Release, namespace: str, store: HeartbeatStore) -> None:
        super().__init__(release.access, namespace, "api")
        self.history = store.history
        self.watch = Watch(release.access, f"/api/v1/namespaces/{namespace}/pods", Pod.of)
        self._release = release
        self._store = store

    def create(self, image: Image) -> None:
        deployment = yaml.safe_load((FOLDER / "deployment.yaml").read_text())
        [container] = deployment["spec"]["template"]["spec"]["containers"]
        here = {"RAFTQ_SERVER": share_ca(self._release, self.namespace), "STORE": self._store.url}
        container["image"] = image.name
        container["env"] = [{**each, "value": here[each["name"]]} for each in container["env"]]
        container["env"].append({"name": "INTERVAL_S", "value": str(_INTERVAL_S)})
        self.kubectl("apply", "--filename", FOLDER / "service.yaml", "--filename", "-", feed=json.dumps(deployment))

    def service_address(self, name: str = "api") -> tuple[str, int]:
        spec = self._access.get(f"/api/v1/namespaces/{self.namespace}/services/{name}")["spec"]
        return spec["clusterIP"], spec["ports"][0]["port"]

    def serving(self) -> dict[str, Pod]:
        """Return the pods that are ready and not terminating, by name."""
        return {name: pod for name, pod in self.watch.state.items() if pod.ready and not pod.terminating}

    def settled(self) -> Run | None:
        """Return the running loop, if all pods are ready and all other workers are standbys."""
        pods, run = self.serving(), self.history.working()
        if run is None or run.pod not in pods or len(pods) != PODS:
            return None
        election = self._release.listed("elections").get(ELECTION, {"token": None})
        if election["token"] != run.term:
            return None
        return run if sorted([run.pod, *election["waiting"]]) == sorted([*pods] * WORKERS) else None

    def wait_settled(self) -> Run:
        return eventually(self.settled, "one loop, and all other workers on standby", timeouts.RECOVERY_S)


@contextmanager
def deployed(release: Release, namespace: str, image: Image) -> Iterator[FastApiExample]:
    """Start a store on this machine, and create the example in `namespace`. This does not wait for the pods."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as route:
        route.connect((release.pods[release.members[0]].address, 9))  # sends nothing, but selects a local address
        host = route.getsockname()[0]
    with HeartbeatStore(host) as store:
        example = FastApiExample(release, namespace, store)
        example.watch.start()
        try:
            example.create(image)
            yield example
        finally:
            example.watch.stop()
