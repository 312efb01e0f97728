"""A program that holds a Lease, in a fake Kubernetes API."""

import asyncio
from datetime import UTC, datetime, timedelta
from itertools import count
from typing import Any

from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.recorded_pod import POD, WAITING, described_pod, ended, restarted


def identity(number: int) -> str:
    """As client-go draws it anew in each process."""
    return f"{POD}_{number:08x}-0000-4000-8000-000000000000"


class LocalHolder:
    """The Lease `operator`, held by a pod of the same namespace."""

    def __init__(self, kube: FakeKubeApi) -> None:
        self.kube = kube
        self.started = datetime.now(UTC) - timedelta(minutes=5)
        running = {"state": {"running": {"startedAt": self.started.isoformat()}}, "containerID": "containerd://c1"}
        kube.pods[POD] = described_pod({"manager": running})
        kube.leases["operator"] = {
            "metadata": {"name": "operator", "uid": "uid-lease", "resourceVersion": "1"},
            "spec": {"leaseDurationSeconds": 15, "leaseTransitions": 3},
        }
        self.hold(identity(1))

    @property
    def spec(self) -> dict[str, Any]:
        """The `spec` of the Lease."""
        found: dict[str, Any] = self.kube.leases["operator"]["spec"]
        return found

    def hold(self, holder: str, *, after_s: float = 0.0) -> None:
        """Take the Lease, or give it up with an empty name. The recorded time is `after_s` seconds from now."""
        now, lease = (datetime.now(UTC) + timedelta(seconds=after_s)).isoformat(), self.kube.leases["operator"]
        self.kube._version += 1
        self.kube.leases["operator"] = {
            "metadata": lease["metadata"] | {"resourceVersion": str(self.kube._version)},
            "spec": lease["spec"] | {"holderIdentity": holder, "acquireTime": now, "renewTime": now},
        }

    def crash(self, *, over: bool = False, **record: Any) -> None:
        """`over`: the kubelet has ended the pod. The clock of its node is a little ahead, so that nobody need wait for
        the next second."""
        finished = datetime.now(UTC) + timedelta(seconds=2)
        times = {"startedAt": self.started.isoformat(), "finishedAt": finished.isoformat()}
        end = ended(0, 0, **(times | record))
        self.kube.pods[POD] = described_pod({"manager": {"state": end} if over else restarted(end, WAITING)}, over=over)

    async def lose_in_turn(self) -> None:
        """Until cancelled, the Lease runs out again and again, and nothing shows why."""
        duration_s, self.spec["leaseDurationSeconds"] = self.spec["leaseDurationSeconds"], 1
        try:
            for number in count(2):
                self.hold(identity(number))
                await asyncio.sleep(1.5)
        finally:
            self.spec["leaseDurationSeconds"] = duration_s
