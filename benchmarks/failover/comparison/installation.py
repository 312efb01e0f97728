"""Creates a namespace with the contenders and the client pod. All containers run the raftq image."""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import yaml

from benchmarks.failover.comparison import client
from benchmarks.failover.comparison.client import PYTHON, BenchmarkFailed
from benchmarks.failover.comparison.contender import (
    ELECTOR,
    LOCAL_ROUTE,
    MAIN_ROUTE,
    ONE_REPLICA,
    REPLICAS,
    Contender,
    PodState,
)
from benchmarks.failover.comparison.in_pods import supervisor
from benchmarks.shared.progress import say
from tests.support import timeouts
from tests.support.cluster.cluster_access import CHART, Access, Image, Object, helm, kubectl
from tests.support.cluster.raftq_release import BY_LABEL, DIRECT, NAME, namespace
from tests.support.cluster.web_example import CONTAINER, EXAMPLE, PORT
from tests.support.waiting import eventually

LEASE_TIMINGS = {"lease": (15, 10, 2), "short-lease": (4, 3, 1)}
"""The lease duration, the renew deadline and the retry period, in seconds."""
CONTENDERS = (NAME, ONE_REPLICA, *LEASE_TIMINGS)
LOCAL_SERVICE = f"{NAME}-leader-local"
IN_PODS = Path(__file__).parent / "in_pods"

_ACCOUNT = "benchmark"
_IMAGE_FAILURES = ("ImagePullBackOff", "InvalidImageName")
_INSTANCE = "app.kubernetes.io/instance"
_PROGRAMS = {"name": "programs", "configMap": {"name": "programs"}}
_CRASHES = {"name": "crashes", "emptyDir": {}}
_PLAIN = 81
_PLAIN_PORT = {"name": "plain", "port": _PLAIN, "targetPort": PORT}
"""A Service port that leads straight to the application."""
_LABEL_ALONE = "label-alone"
_ONE_REPLICA_DRAIN_S = 7
"""The `preStop` sleep of one replica. It covers the start of a replacement, and equals that of the Lease 15/10/2."""


class _Route(NamedTuple):
    service: str
    port: int


_RAFTQ_ROUTES = {
    MAIN_ROUTE: _Route(BY_LABEL, PORT),
    "direct": _Route(DIRECT, _PLAIN),
    "label": _Route(_LABEL_ALONE, _PLAIN),
    LOCAL_ROUTE: _Route(LOCAL_SERVICE, PORT),
}


@contextmanager
def installed(
    access: Access, image: Image, names: Sequence[str], toleration_s: int | None = None, has_node_proxies: bool = False
) -> Iterator[list[Contender]]:
    """Yield the contenders while the client pod sends requests to them. Afterwards, delete the namespace.

    `toleration_s` is the time for which one replica stays on a lost node. `None` leaves it to the cluster.
    """
    with namespace("failover") as space:
        try:
            say(f"installing {', '.join(names)} with the image {image.name} in the namespace {space}")
            _create(space, image, names, toleration_s, has_node_proxies)
            _wait_for_client_pod(access, space)
            with client.connected(space) as recorder:
                recorder.call("watch_deletions")
                contenders = [Contender(name, space, access, recorder, has_node_proxies) for name in names]
                for each in contenders:
                    for route in each.routes:
                        service, port = _RAFTQ_ROUTES[route] if each.name == NAME else _Route(each.name, _PLAIN)
                        address = access.get(f"/api/v1/namespaces/{space}/services/{service}")["spec"]["clusterIP"]
                        recorder.call("visit", each.name, route, address, port)
                yield contenders
        finally:
            say(f"deleting the namespace {space}")


def _create(space: str, image: Image, names: Sequence[str], toleration_s: int | None, has_node_proxies: bool) -> None:
    create = partial(kubectl, "--namespace", space, "create")
    create("configmap", "web", f"--from-file={EXAMPLE / 'server.py'}")
    create("configmap", "programs", f"--from-file={IN_PODS}")
    values = [f"--set-json={key}={json.dumps(value)}" for key, value in _chart_values(image).items()]
    release = (NAME, str(CHART), "--namespace", space, *image.settings, *values)
    chart = yaml.safe_load(helm("template", *release, "--show-only", "templates/statefulset.yaml"))
    pod = chart["spec"]["template"]["spec"]
    objects = [*_permissions(), _client_pod(pod)]
    for name in names:
        if name == NAME:
            objects.append(_label_service(_LABEL_ALONE, NAME))
        elif name == ONE_REPLICA:
            objects += _one_replica_objects(pod, toleration_s)
        else:
            objects += _lease_objects(name, pod)
    create("--filename", "-", feed=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
    if NAME in names:
        helm("install", *release, f"--set-json=nodeProxy.enabled={json.dumps(has_node_proxies)}")
        # `service.extraPorts` would add the port to NAME-leader too, which then would not publish an unready pod.
        patch = json.dumps([{"op": "add", "path": "/spec/ports/-", "value": _PLAIN_PORT}])
        kubectl("--namespace", space, "patch", "service", DIRECT, "--type=json", "--patch", patch)


def _chart_values(image: Image) -> Object:
    """Return the example's values, with a server that can be killed and probes with the default timings."""
    values = yaml.safe_load((EXAMPLE / "values.yaml").read_text())
    (web,) = values["extraContainers"]
    check = {"httpGet": web["readinessProbe"]["httpGet"]}
    mounts = [
        {"name": _PROGRAMS["name"], "mountPath": "/programs"},
        {"name": _CRASHES["name"], "mountPath": supervisor.FOLDER},
    ]
    supervised = {
        **web,
        "image": image.name,
        "command": [PYTHON, "/programs/supervisor.py", *web["command"]],
        "readinessProbe": check,
        # Without this probe, one replica would never recover if only its server dies.
        "livenessProbe": check,
        # This only shortens the benchmark: a new pod would otherwise wait for the next period of its readiness probe.
        "startupProbe": {**check, "periodSeconds": 1, "failureThreshold": 120},
        "volumeMounts": [*web["volumeMounts"], *mounts],
    }
    volumes = [*values["extraVolumes"], _PROGRAMS, _CRASHES]
    return {**values, "leaderPorts": [PORT], "extraContainers": [supervised], "extraVolumes": volumes}


def _wait_for_client_pod(access: Access, space: str) -> None:
    """Wait until the client pod is Ready. Raises `BenchmarkFailed`, and does so early if the image is the cause."""
    path = f"/api/v1/namespaces/{space}/pods/{client.POD}"

    def is_ready() -> bool:
        pod = access.get(path)
        waiting = [each["state"].get("waiting", {}) for each in pod["status"].get("containerStatuses", [])]
        if any(each.get("reason") in _IMAGE_FAILURES for each in waiting):
            raise BenchmarkFailed(
                f"the client pod cannot pull its image ({PodState.of(pod).problem}). "
                "Pass an image in --image that the nodes can pull without a pull secret"
            )
        return PodState.of(pod).is_ready

    try:
        eventually(is_ready, "the client pod", timeouts.INSTALL_S, every_s=0.5)
    except AssertionError:
        raise BenchmarkFailed(
            f"the client pod did not start ({PodState.of(access.get(path)).problem}). "
            "Check that the nodes have room for it, and that --image is a raftq image"
        ) from None


def _object(version: str, kind: str, name: str, **fields: object) -> Object:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


def _permissions() -> list[Object]:
    group = "rbac.authorization.k8s.io"
    rules = [
        {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["get", "update"]},
        {"apiGroups": [""], "resources": ["pods"], "verbs": ["list", "watch", "patch"]},
    ]
    role, account = {"apiGroup": group, "kind": "Role", "name": _ACCOUNT}, {"kind": "ServiceAccount", "name": _ACCOUNT}
    return [
        _object("v1", "ServiceAccount", _ACCOUNT),
        _object(f"{group}/v1", "Role", _ACCOUNT, rules=rules),
        _object(f"{group}/v1", "RoleBinding", _ACCOUNT, roleRef=role, subjects=[account]),
    ]


def _container(chart_pod: Object, name: str) -> Object:
    found: Object = next(each for each in chart_pod["containers"] if each["name"] == name)
    return found


def _like_the_agent(chart_pod: Object, name: str, *command: str) -> Object:
    """Return a container with the agent's image, resources and restrictions, in which `in_pods` can be imported."""
    agent = _container(chart_pod, ELECTOR)
    return {
        **{key: agent[key] for key in ("image", "resources", "securityContext")},
        "name": name,
        "command": [PYTHON, *command],
        "workingDir": "/programs",
        "volumeMounts": [{"name": _PROGRAMS["name"], "mountPath": "/programs/in_pods"}],
    }


def _client_pod(chart_pod: Object) -> Object:
    spec = {
        "serviceAccountName": _ACCOUNT,
        "terminationGracePeriodSeconds": 0,
        "securityContext": chart_pod["securityContext"],
        "containers": [_like_the_agent(chart_pod, "client", "-c", "import signal; signal.pause()")],
        "volumes": [_PROGRAMS],
    }
    return _object("v1", "Pod", client.POD, spec=spec)


def neighbour_pod(client_pod: Object, node: str, seconds: int) -> Object:
    """Return a pod that uses all processors of a node for a time. It has the requests of an agent, and no CPU limit."""
    (container,) = client_pod["containers"]
    mounts = [each for each in container["volumeMounts"] if each["name"] == _PROGRAMS["name"]]
    command = [PYTHON, "-m", "in_pods.neighbour", str(seconds)]
    spec = {
        "nodeName": node,
        "restartPolicy": "Never",
        "activeDeadlineSeconds": seconds + 60,
        "terminationGracePeriodSeconds": 1,
        "automountServiceAccountToken": False,
        "securityContext": client_pod["securityContext"],
        "containers": [{**container, "name": "neighbour", "command": command, "volumeMounts": mounts}],
        "volumes": [_PROGRAMS],
    }
    return _object("v1", "Pod", "neighbour", spec=spec)


def _label_service(name: str, contender: str) -> Object:
    spec = {"selector": {_INSTANCE: contender, "role": "leader"}, "ports": [_PLAIN_PORT]}
    return _object("v1", "Service", name, spec=spec)


def _application_volumes(chart_pod: Object) -> list[Object]:
    return [_PROGRAMS, _CRASHES, *(each for each in chart_pod["volumes"] if each["name"] == "web")]


def _one_replica_objects(chart_pod: Object, toleration_s: int | None) -> list[Object]:
    """Return a Deployment with one pod and a plain Service. The application and its probes are the chart's."""
    labels, web = {_INSTANCE: ONE_REPLICA}, _container(chart_pod, CONTAINER)
    python, program, *server = web["command"]
    alone = {
        **web,
        "command": [python, program, supervisor.ALONE, *server],
        "lifecycle": {"preStop": {"sleep": {"seconds": _ONE_REPLICA_DRAIN_S}}},
    }
    pod = {
        "automountServiceAccountToken": False,
        "securityContext": chart_pod["securityContext"],
        "containers": [alone],
        "volumes": _application_volumes(chart_pod),
    }
    if toleration_s is not None:
        toleration = {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": toleration_s}
        pod["tolerations"] = [
            {"key": f"node.kubernetes.io/{key}", **toleration} for key in ("unreachable", "not-ready")
        ]
    deployment = {
        "replicas": 1,
        "strategy": {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}},
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }
    return [
        _object("v1", "Service", ONE_REPLICA, spec={"selector": labels, "ports": [_PLAIN_PORT]}),
        _object("apps/v1", "Deployment", ONE_REPLICA, spec=deployment),
    ]


def _lease_objects(name: str, chart_pod: Object) -> list[Object]:
    """Return a contender whose application, probe and placement are copied from the chart's pod."""
    labels, web = {_INSTANCE: name}, _container(chart_pod, CONTAINER)
    selector, retry_s = {"matchLabels": labels}, LEASE_TIMINGS[name][-1]
    # The chart's drain time assumes an immediate successor, but a candidate first has to poll the released Lease.
    drain_s = web["lifecycle"]["preStop"]["sleep"]["seconds"] + 2 * retry_s
    web = {**web, "lifecycle": {"preStop": {"sleep": {"seconds": drain_s}}}}
    arguments = map(str, (name, *LEASE_TIMINGS[name], drain_s))
    spread = [{**each, "labelSelector": selector} for each in chart_pod["topologySpreadConstraints"]]
    pod = {
        "serviceAccountName": _ACCOUNT,
        "securityContext": chart_pod["securityContext"],
        "topologySpreadConstraints": spread,
        "containers": [_like_the_agent(chart_pod, ELECTOR, "-m", "in_pods.lease_elector", *arguments), web],
        "volumes": _application_volumes(chart_pod),
    }
    stateful_set = {
        "replicas": REPLICAS,
        "serviceName": name,
        "podManagementPolicy": "Parallel",
        "selector": selector,
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }
    return [
        _object("coordination.k8s.io/v1", "Lease", name, spec={}),
        _label_service(name, name),
        _object("apps/v1", "StatefulSet", name, spec=stateful_set),
    ]
