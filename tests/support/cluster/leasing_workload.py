"""A Deployment whose two pods elect one of them by a Lease of its name."""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, Image, Object
from tests.support.cluster.deployed_pods import CPU_REQUEST, DeployedPods
from tests.support.cluster.raftq_release import Release, namespace
from tests.support.waiting import Unanswered, eventually

LEASE = "jobs"
CONTAINER = "manager"
"""The one that takes part in the election."""
SETTLED_S = 7.0
"""After this time the agents know a holder well enough to prove its end."""
_PROGRAM = Path(__file__).parent / "leasing_worker.py"


class Held(NamedTuple):
    holder: str
    transitions: int
    held_s: float
    """Since it was taken, by the clocks of its node and of this machine."""

    @property
    def pod(self) -> str:
        return self.holder.partition("_")[0]


def worker(image: Image, variables: Mapping[str, str] | None = None) -> Object:
    """Container of `leasing_worker.py`. The values of its variables may contain `$(NODE)`."""
    node = {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIP"}}}
    return {
        "image": image.name,
        "command": ["python3", "-c", _PROGRAM.read_text()],
        "env": [node, *({"name": name, "value": value} for name, value in (variables or {}).items())],
        "resources": {"requests": {**CPU_REQUEST, "memory": "32Mi"}, "limits": {"memory": "64Mi"}},
    }


class LeasingWorkload(DeployedPods):
    def create(self, candidate: Object, *others: Object) -> None:
        """`candidate`: a container that gets the name of the Lease for an argument. `others`: further containers."""
        containers = [{"name": CONTAINER, "args": [self.name], **candidate}, *others]
        objects = {"apiVersion": "v1", "kind": "List", "items": [*_rights(), _deployment(self.name, containers)]}
        self.kubectl("apply", "--filename", "-", feed=json.dumps(objects))

    def lease(self) -> Held:
        """Raises `Unanswered`."""
        path = f"/apis/coordination.k8s.io/v1/namespaces/{self.namespace}/leases/{self.name}"
        answer = self._access.api("GET", path)
        if answer.status != 200:
            raise Unanswered(f"GET {path}: {answer.status}")
        spec = answer.json()["spec"]
        taken = datetime.fromisoformat(spec["acquireTime"])
        held_s = (datetime.now(UTC) - taken).total_seconds()
        return Held(spec.get("holderIdentity", ""), spec.get("leaseTransitions", 0), held_s)

    def wait_settled(self) -> Held:
        """A holder that leads for long enough, while all pods are ready."""

        def settled() -> Held | None:
            found, ready = self.lease(), [pod.name for pod in self.pods().values() if pod.ready]
            return found if found.pod in ready and len(ready) == 2 and found.held_s > SETTLED_S else None

        return eventually(settled, "a holder of the Lease that leads for a while", timeouts.RECOVERY_S, every_s=0.5)

    def wait_taken(self, after: Held, within_s: float = timeouts.CONDITION_S) -> Held:
        def taken() -> Held | None:
            found = self.lease()
            return found if found.holder not in ("", after.holder) else None

        return eventually(taken, "the next holder of the Lease", within_s)


@contextmanager
def releasing(access: Access, image: Image, names: Sequence[str], *values: str) -> Iterator[tuple[Release, str]]:
    """Agents in one namespace, and another one in which they release the Leases of these names."""
    with namespace("agents") as own, namespace("leases") as shop, Release(access, own) as release:
        listed = [{"lease": f"{shop}/{name}", "container": CONTAINER} for name in names]
        release.install(image, "--set-json", f"releaseLeases={json.dumps(listed)}", *values)
        yield release, shop


def _rights() -> list[Object]:
    api = "rbac.authorization.k8s.io"
    rules = [
        {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["get", "create", "update", "patch"]},
        {"apiGroups": [""], "resources": ["events"], "verbs": ["create"]},
    ]
    return [
        {"apiVersion": f"{api}/v1", "kind": "Role", "metadata": {"name": "candidates"}, "rules": rules},
        {
            "apiVersion": f"{api}/v1",
            "kind": "RoleBinding",
            "metadata": {"name": "candidates"},
            "roleRef": {"apiGroup": api, "kind": "Role", "name": "candidates"},
            "subjects": [{"kind": "ServiceAccount", "name": "default"}],
        },
    ]


def _deployment(name: str, containers: Sequence[Object]) -> Object:
    common = {
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": "pod", "mountPath": "/pod"}],
    }
    spec = {
        "terminationGracePeriodSeconds": 1,
        "securityContext": {"runAsNonRoot": True, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [common | each for each in containers],
        "volumes": [{"name": "pod", "emptyDir": {}}],
    }
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name},
        "spec": {
            "replicas": 2,
            "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": spec},
        },
    }
