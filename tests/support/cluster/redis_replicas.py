"""examples/redis_replicas on a cluster, and what it has in common with the installations that it is compared with."""

import json
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import redis

from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, CommandFailed, Image, Object, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.proxied_examples import install_example
from tests.support.cluster.raftq_release import BY_LABEL, Release, namespace
from tests.support.cluster.route_history import Pod
from tests.support.paths import REPOSITORY
from tests.support.redis_writers import connect
from tests.support.waiting import Unanswered, eventually

EXAMPLE = REPOSITORY / "examples" / "redis_replicas"
PASSWORD = "for-clients"
KEEPER_PASSWORD = "for-keepers"
PORT = 6379
REPLICA_PORT = 6380
ONE_POD_PER_NODE = {
    "podAntiAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": [
            {"topologyKey": "kubernetes.io/hostname", "labelSelector": {}}
        ]
    }
}
"""An affinity with which a lost node is the failure of only one pod."""


def install(release: Release, agents: Image, server: Image, *values: str) -> None:
    """Follow the example's steps. `server` is the image of Redis, and `values` are further options of Helm."""
    passwords = f"--from-literal=password={PASSWORD}", f"--from-literal=keeper-password={KEEPER_PASSWORD}"
    release.kubectl("create", "secret", "generic", "redis", *passwords)
    release.kubectl("create", "configmap", "keeper", f"--from-file={EXAMPLE / 'keeper'}")
    install_example(EXAMPLE, release, agents, server, f"--set-string=extraContainers[1].image={agents.name}", *values)


class RedisInstallation(ABC):
    """The only pods of a namespace. Each has a container `redis`."""

    size = 3

    def __init__(self, access: Access, namespace: str) -> None:
        self.access = access
        self.namespace = namespace

    @abstractmethod
    def address(self) -> str:
        """Return the address at which clients reach the primary."""

    @abstractmethod
    def _agreed_primary(self) -> str | None:
        """Return the name of the primary's pod, or `None` during a failover."""

    def client(self, timeout_s: float = 1.0) -> redis.Redis:
        return connect(self.address(), PORT, PASSWORD, timeout_s)

    def kubectl(self, *words: str, feed: str | None = None) -> str:
        return kubectl("--namespace", self.namespace, *words, feed=feed)

    def settle(self) -> list[Pod]:
        """Wait until all pods are Ready and replicate. Return them, the primary first."""
        return eventually(self._settled, "a primary with all its replicas", timeouts.RECOVERY_S, every_s=0.2)

    def restarts(self, pod: Pod, container: str) -> int:
        shown = self.access.get(f"/api/v1/namespaces/{self.namespace}/pods/{pod.name}")
        return sum(each["restartCount"] for each in shown["status"]["containerStatuses"] if each["name"] == container)

    def crash(self, faults: Faults, pod: Pod, container: str) -> None:
        """Kill a container, and wait for its restart. Until then, Kubernetes may show the pod as Ready."""
        before = self.restarts(pod, container)
        faults.killer(self.namespace, [pod.name], container)()
        what = f"{container} to restart in {pod.name}"
        eventually(lambda: self.restarts(pod, container) > before, what, timeouts.RECOVERY_S, every_s=0.2)

    def logs(self) -> str:
        """Return the state of the pods, and the last lines that each container has logged."""
        wanted = [("logs", pod.name, "--all-containers", "--prefix", "--tail=40") for pod in self._pods()]
        found = [f"logs of {self.namespace} at {time.strftime('%X')}"]
        for words in ("get", "pods", "--output=wide"), *wanted:
            try:
                found.append(self.kubectl(*words))
            except CommandFailed as error:
                found.append(str(error))
        return "\n".join(found)

    def _pods(self) -> list[Pod]:
        shown: list[Object] = self.access.get(f"/api/v1/namespaces/{self.namespace}/pods")["items"]
        return [Pod.of(each) for each in shown]

    def _settled(self) -> list[Pod] | None:
        try:
            if (primary := self._agreed_primary()) is None:
                return None
            pods = sorted(self._pods(), key=lambda pod: pod.name != primary)
            if sum(pod.ready and not pod.terminating for pod in pods) != self.size:
                return None
            with connect(pods[0].address or "", PORT, PASSWORD) as client:
                replies: list[Any] = client.pipeline(transaction=False).incr("probe").wait(self.size - 1, 500).execute()
        except redis.RedisError as error:
            raise Unanswered(repr(error)) from None
        return pods if replies[-1] >= self.size - 1 else None


class RedisReplicas(RedisInstallation):
    def __init__(self, release: Release) -> None:
        super().__init__(release.access, release.namespace)
        self.release = release
        self.size = len(release.members)

    def address(self) -> str:
        return self.release.services[BY_LABEL].address

    def _agreed_primary(self) -> str | None:
        leader = self.release.settled()
        return leader.name if leader else None


@contextmanager
def on_separate_nodes(access: Access, agents: Image, server: Image) -> Iterator[RedisReplicas]:
    """Install the example in a new namespace, with one pod on each node."""
    with namespace("redis") as name, Release(access, name) as release:
        install(release, agents, server, f"--set-json=affinity={json.dumps(ONE_POD_PER_NODE)}")
        yield RedisReplicas(release)
