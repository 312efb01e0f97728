"""A rollout lets programs that `raftq run --election` guards finish what they have begun."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.support import processes, timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Image, Object, kubectl
from tests.support.cluster.deployed_pods import CPU_REQUEST
from tests.support.cluster.elected_workload import share_ca, wrapper_volume
from tests.support.cluster.raftq_release import Release
from tests.support.paths import SUPPORT
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

PROGRAMS = {
    "celery": (["celery", "--app", "pool", "worker", "--concurrency", "2"], "Warm shutdown"),
    "gunicorn": (["gunicorn", "--config", "server.py", "server:application"], "Handling signal: term"),
    "jvm": (["python3", "hooks.py"], "runs shutdown hooks"),
}
"""The command line, and what it prints when it gets SIGTERM."""


@pytest.mark.needs_image.with_args(images.derived, SUPPORT / "cluster" / "finishing_programs")
@pytest.mark.parametrize("name", PROGRAMS)
def test_program_finishes_its_work_in_a_rollout(
    name: str, release: Release, shop: str, extra_image: Image, tmp_path: Path
) -> None:
    command, notice = PROGRAMS[name]
    in_shop = partial(kubectl, "--namespace", shop)
    agents = share_ca(release, shop)
    in_shop("apply", "--filename", "-", feed=json.dumps(deployment(name, extra_image.name, command, agents)))
    in_shop("rollout", "status", f"deployment/{name}", f"--timeout={timeouts.RECOVERY_S:g}s")

    def working() -> str | None:
        """A pod that has only received a grant may be passed over."""
        holder = release.listed("elections").get(name, {}).get("holder")
        return holder if holder and "begins" in in_shop("logs", holder) else None

    pod = eventually(working, "a pod that works", timeouts.RECOVERY_S, every_s=0.5)
    with followed_log(tmp_path / "log", shop, pod) as log:
        eventually(lambda: "begins" in log(), "its log")
        in_shop("rollout", "restart", f"deployment/{name}")
        eventually(lambda: notice in log(), "the SIGTERM", timeouts.RECOVERY_S)
        assert "ends" not in log()
        in_shop("exec", pod, "--", "touch", "/tmp/finish")
        eventually(lambda: "ends" in log(), "the end of the work")
        if name == "gunicorn":
            eventually(lambda: "answered" in log(), "its answer")
    in_shop("delete", f"deployment/{name}", "--wait=false")


def deployment(name: str, image: str, command: list[str], agents: str) -> Object:
    security = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    container = {
        "name": "main",
        "image": image,
        "command": ["/raftq/raftq", "run", "--election", name, "--server", agents, "--"],
        "args": command,
        "resources": {"requests": CPU_REQUEST},
        "volumeMounts": [{"name": "raftq", "mountPath": "/var/run/secrets/raftq"}],
        "securityContext": security,
    }
    pod = {
        "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
        "volumes": [wrapper_volume(agents)],
    }
    labels = {"app": name}
    spec = {
        "replicas": 2,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}


@contextmanager
def followed_log(path: Path, namespace: str, pod: str) -> Iterator[Callable[[], str]]:
    """The log so far, also of a pod that is gone."""
    with (
        path.open("w") as file,
        processes.Popen(["kubectl", "--namespace", namespace, "logs", "--follow", pod], stdout=file) as process,
    ):
        try:
            yield path.read_text
        finally:
            process.terminate()
