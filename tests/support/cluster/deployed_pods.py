"""The pods of one Deployment, whose label `app` is its name."""

from functools import partial
from typing import Any, NamedTuple

from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, Object, kubectl
from tests.support.waiting import Unanswered

CPU_REQUEST = {"cpu": "50m"}
"""As much as the agents and the examples request. On a busy node, a pod without a request gets hardly any CPU."""


class Pod(NamedTuple):
    name: str
    node: str
    restarts: int
    ready: bool


class DeployedPods:
    def __init__(self, access: Access, namespace: str, name: str) -> None:
        self._access = access
        self.namespace = namespace
        self.name = name
        self.kubectl = partial(kubectl, "--namespace", namespace)

    def wait_ready(self) -> None:
        self.kubectl("rollout", "status", f"deployment/{self.name}", f"--timeout={timeouts.RECOVERY_S:g}s")

    def event_reasons(self, name: str) -> list[str]:
        """Return the reasons of the events about the object with this name."""
        path = f"/api/v1/namespaces/{self.namespace}/events?fieldSelector=involvedObject.name={name}"
        return [each["reason"] for each in self._access.get(path)["items"]]

    def delete_pod(self, name: str, grace_s: int = 1) -> None:
        self._api("DELETE", f"/{name}", {"gracePeriodSeconds": grace_s})

    def evict_pod(self, name: str) -> None:
        """As a drain does."""
        self._api(
            "POST", f"/{name}/eviction", {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        )

    def scale(self, replicas: int) -> None:
        self.kubectl("scale", f"deployment/{self.name}", f"--replicas={replicas}")

    def _api(self, method: str, path: str, body: Object | None = None) -> Any:
        """Raises `Unanswered`."""
        answer = self._access.api(method, f"/api/v1/namespaces/{self.namespace}/pods{path}", body)
        if answer.status not in (200, 201):
            raise Unanswered(f"{method} pods{path}: {answer.status} {answer.body[:300]!r}")
        return answer.json()

    def pods(self) -> dict[str, Pod]:
        found = self._api("GET", f"?labelSelector=app={self.name}")["items"]
        return {
            name: Pod(
                name,
                each["spec"].get("nodeName", ""),
                sum(container["restartCount"] for container in containers),
                bool(containers) and all(container["ready"] for container in containers),
            )
            for each in found
            if "deletionTimestamp" not in each["metadata"]
            for name in [each["metadata"]["name"]]
            for containers in [each["status"].get("containerStatuses", ())]
        }
