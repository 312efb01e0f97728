"""A Kubernetes API server that only answers what helm's `lookup` asks for: the objects that it is given."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

Object = dict[str, Any]
KINDS = {
    "v1": ("Pod", "Secret", "ConfigMap", "Service", "ServiceAccount", "PersistentVolumeClaim"),
    "apps/v1": ("StatefulSet", "DaemonSet"),
    "batch/v1": ("CronJob",),
    "policy/v1": ("PodDisruptionBudget",),
    "networking.k8s.io/v1": ("NetworkPolicy",),
    "rbac.authorization.k8s.io/v1": ("Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding"),
}


def _base(api: str) -> str:
    return f"/api{'s' * ('/' in api)}/{api}"


def _failure(reason: str, code: int) -> Object:
    return {"kind": "Status", "status": "Failure", "reason": reason, "code": code}


def _discovery(version: str) -> dict[str, Object]:
    major, minor, _ = version.split(".", 2)
    groups = [
        {"name": api.partition("/")[0], "versions": [{"groupVersion": api, "version": "v1"}]}
        for api in KINDS
        if "/" in api
    ]
    resources = {
        api: [
            {"name": f"{kind.lower()}s", "kind": kind, "namespaced": True, "verbs": ["get", "list"]} for kind in kinds
        ]
        for api, kinds in KINDS.items()
    }
    return {
        "/version": {"major": major, "minor": minor, "gitVersion": f"v{version}"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/apis": {"kind": "APIGroupList", "apiVersion": "v1", "groups": groups},
        **{_base(api): {"kind": "APIResourceList", "groupVersion": api, "resources": resources[api]} for api in KINDS},
    }


class ServedCluster(NamedTuple):
    url: str
    responses: dict[str, Object]
    """The response to each path."""


@contextmanager
def fake_cluster(*objects: Object, version: str = "1.34.0", unlistable: str = "") -> Iterator[ServedCluster]:
    """Serve these objects of the namespace `here`. Listing objects of the kind `unlistable` is forbidden."""
    answers = _discovery(version)
    for api, kinds in KINDS.items():
        for kind in kinds:
            path = f"{_base(api)}/namespaces/here/{kind.lower()}s"
            items = [{"apiVersion": api, **each} for each in objects if each["kind"] == kind]
            answers[path] = {"apiVersion": api, "kind": f"{kind}List", "metadata": {}, "items": items}
            if kind == unlistable:
                answers[path] = _failure("Forbidden", 403)
            answers |= {f"{path}/{each['metadata']['name']}": each for each in items}

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True  # otherwise each body waits 40 ms for the acknowledgement of its headers

        def do_GET(self) -> None:
            answer = answers.get(self.path.partition("?")[0]) or _failure("NotFound", 404)
            body = json.dumps(answer)
            self.send_response(answer.get("code", 200))
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body.encode())

        def log_message(self, *_: object) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    try:
        yield ServedCluster(f"http://127.0.0.1:{server.server_port}", answers)
    finally:
        server.shutdown()
        server.server_close()
