"""A namespace with Deployments for `raftq adopt`, whose programs report when they run."""

import json
import os
import subprocess
import sys
from typing import Any

from tests.support import processes, timeouts
from tests.support.cluster.cluster_access import HTTP_PORT, Access, Image, Object
from tests.support.cluster.deployed_pods import CPU_REQUEST
from tests.support.cluster.elected_workload import ElectedWorkload
from tests.support.cluster.program_reports import PROGRAM, Reports
from tests.support.cluster.raftq_release import Release

SECURITY = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}


class Shop:
    """Where the programs run."""

    def __init__(self, access: Access, namespace: str, release: Release, reports: Reports, image: Image) -> None:
        self._access = access
        self._release = release
        self.namespace = namespace
        self.reports = reports
        self.image = image.name

    def workload(self, name: str) -> ElectedWorkload:
        agents = f"https://{self._release.server_name}:{HTTP_PORT}"
        return ElectedWorkload(self._access, self.namespace, agents, self.reports, name)

    def raftq(self, *words: str) -> subprocess.CompletedProcess[str]:
        """As on a laptop: from outside of the cluster."""
        command = [sys.executable, "-m", "raftq_k8s.cli.main", "--namespace", self._release.namespace, *words]
        own = {name: value for name, value in os.environ.items() if not name.startswith("RAFTQ_")}
        return processes.run(command, env=own, capture_output=True, text=True, timeout=timeouts.COMMAND_S, check=False)

    def container(self, **fields: Any) -> Object:
        return {
            "name": "main",
            "image": self.image,
            "command": ["python3", "-uc", PROGRAM.read_text()],
            "env": [{"name": "LISTENER", "value": self.reports.listener}],
            "resources": {"requests": CPU_REQUEST},
            "securityContext": SECURITY,
        } | fields

    def deployment(self, name: str, *containers: Object, **metadata: Any) -> Object:
        labels = {"app": name}
        pod = {
            "terminationGracePeriodSeconds": 2,  # Python as process 1 ignores SIGTERM
            "securityContext": {"runAsNonRoot": True, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [*containers] or [self.container()],
        }
        template = {"metadata": {"labels": labels}, "spec": pod}
        return {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": name, **metadata},
            "spec": {"replicas": 1, "selector": {"matchLabels": labels}, "template": template},
        }

    def start(self, deployment: Object) -> ElectedWorkload:
        workload = self.workload(deployment["metadata"]["name"])
        workload.kubectl("apply", "--filename", "-", feed=json.dumps(deployment))
        workload.wait_running()
        return workload
