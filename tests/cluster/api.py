"""Requests to the API server as the cluster's administrator."""

import http.client
import json
import ssl
from typing import Any

from tests.cluster.layout import API_PORT, HOST_IP, KUBECONFIG, PKI, PROGRAMS
from tests.cluster.shell import Failure, sh, wait


def request(method: str, path: str, patch: object = None) -> bytes:
    """Return the body of the response. Raises `Failure` unless the status is 200."""
    context = ssl.create_default_context(cafile=PKI / "ca.crt")
    context.load_cert_chain(PKI / "admin.crt", PKI / "admin.key")
    connection = http.client.HTTPSConnection(HOST_IP, API_PORT, timeout=5, context=context)
    try:
        body = None if patch is None else json.dumps(patch)
        connection.request(method, path, body, {"Content-Type": "application/merge-patch+json"})
        response = connection.getresponse()
        if response.status != http.client.OK:
            raise Failure(f"{method} {path}: status {response.status}")
        return response.read()
    except (OSError, http.client.HTTPException) as error:
        raise Failure(f"{method} {path}: {error}") from None
    finally:
        connection.close()


def items(path: str) -> list[Any]:
    """List objects. The list is empty while the API server is unavailable."""
    try:
        return list(json.loads(request("GET", path))["items"])
    except Failure:
        return []


def exists(path: str) -> bool:
    try:
        request("GET", path)
    except Failure:
        return False
    return True


def wait_ready() -> None:
    wait("the API server", lambda: exists("/readyz"), 120, 0.1)


def create(*objects: object) -> None:
    listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    options = f"--kubeconfig={KUBECONFIG}", "--cache-dir=", "--validate=false"
    sh(PROGRAMS / "kubectl", "create", *options, "--filename=-", input=listed)


def ready_nodes() -> list[str]:
    return [
        node["metadata"]["name"]
        for node in items("/api/v1/nodes")
        if not node["spec"].get("taints")
        and any((each["type"], each["status"]) == ("Ready", "True") for each in node["status"].get("conditions", ()))
    ]
