"""A barrier that waits until Kubernetes itself has recovered from a cluster-wide fault.

After an API outage or the loss of a node, the kubelets, kube-proxy and the controllers reconnect at their own pace,
which can take a minute. The barrier runs a canary pod on every node. A canary becomes ready when it has reached a new
Service by its DNS name, which proves that all these components work again.
"""

import json

from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, Image, Object, kubectl
from tests.support.cluster.deployed_pods import CPU_REQUEST
from tests.support.cluster.raftq_release import namespace
from tests.support.waiting import eventually

_CANARY = """
import socket, time
served = socket.create_server(("", 8080), backlog=1024)
while True:
    try:
        socket.create_connection(("canary", 8080), timeout=1).close()
        break
    except OSError:
        time.sleep(0.2)
ready = socket.create_server(("", 8081))
while True:
    ready.accept()[0].close()
"""


def wait_recovered(access: Access, image: Image) -> None:
    """Wait until all nodes are ready, start pods, and route a new Service."""
    eventually(lambda: _are_nodes_ready(access), "all nodes to be ready", timeouts.RECOVERY_S, every_s=0.2)
    with namespace("canary") as name:
        kubectl("--namespace", name, "create", "--filename", "-", feed=json.dumps(_canaries(image)))

        def are_all_ready() -> bool:
            status = access.get(f"/apis/apps/v1/namespaces/{name}/daemonsets/canary")["status"]
            return bool(status["numberReady"] == status["desiredNumberScheduled"] > 0)

        eventually(are_all_ready, "a ready canary on every node", timeouts.RECOVERY_S, every_s=0.2)


def _are_nodes_ready(access: Access) -> bool:
    """The taints of a lost node are removed some seconds after its condition has changed."""
    return all(
        any((each["type"], each["status"]) == ("Ready", "True") for each in node["status"]["conditions"])
        and not any(taint["key"].startswith("node.kubernetes.io/") for taint in node["spec"].get("taints", ()))
        for node in access.get("/api/v1/nodes")["items"]
    )


def _canaries(image: Image) -> Object:
    labels = {"app": "canary"}
    container = {
        "name": "canary",
        "image": image.name,
        "command": ["python3", "-c", _CANARY],
        "readinessProbe": {"tcpSocket": {"port": 8081}, "periodSeconds": 1},
        "resources": {"requests": CPU_REQUEST},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    security = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    template = {"metadata": {"labels": labels}, "spec": {"securityContext": security, "containers": [container]}}
    pods = {"selector": {"matchLabels": labels}, "template": template}
    service = {"selector": labels, "ports": [{"port": 8080}], "publishNotReadyAddresses": True}
    items = [
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "canary"}, "spec": service},
        {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "canary"}, "spec": pods},
    ]
    return {"apiVersion": "v1", "kind": "List", "items": items}
