"""An idle pod in which a test runs the programs of a client."""

import json

from tests.support import timeouts
from tests.support.cluster.cluster_access import Image, Object, kubectl
from tests.support.cluster.deployed_pods import CPU_REQUEST

_NAME = "client"


class ClientPod:
    def __init__(self, namespace: str, image: Image, volumes: list[Object], **container: object) -> None:
        """Create the pod, with further fields in its container. This does not wait for it."""
        self._in_namespace = ("--namespace", namespace)
        container |= {
            "name": _NAME,
            "image": image.name,
            "command": ["sleep", "infinity"],
            "resources": {"requests": CPU_REQUEST},
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        }
        security = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
        spec = {"containers": [container], "volumes": volumes, "securityContext": security}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": _NAME}, "spec": spec}
        kubectl(*self._in_namespace, "create", "--filename=-", feed=json.dumps(pod))

    def wait_started(self) -> str:
        """Wait until the pod runs, and return its address."""
        ready = ("--for=condition=Ready", f"--timeout={timeouts.CONDITION_S:g}s", "--output=jsonpath={.status.podIP}")
        return kubectl(*self._in_namespace, "wait", f"pod/{_NAME}", *ready)

    def python(self, program: str, *arguments: str) -> str:
        """Run a program that can import raftq's client, and return its output. Raises `CommandFailed`."""
        return kubectl(*self._in_namespace, "exec", _NAME, "--", "/opt/raftq/bin/python", "-c", program, *arguments)
