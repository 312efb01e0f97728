"""Reads what `raftq adopt` needs from the Kubernetes API: the Deployment, related objects, and the agents."""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from raftq_k8s.cli.adopt.agents_ca import ConfigMapKey
from raftq_k8s.cli.adopt.decision import CannotAdopt, WorkloadSnapshot
from raftq_k8s.cli.adopt.injection import Agents
from raftq_k8s.cli.adopt.patches import Manifest
from raftq_k8s.kube.remote.client import RemoteClient, RequestRefused
from raftq_k8s.kube.remote.kubeconfig import KubernetesError

_RELEASE: Final = "app.kubernetes.io/instance"
_VERSION: Final = "app.kubernetes.io/version"
_MEMBERS: Final = "app.kubernetes.io/name=raftq,app.kubernetes.io/component=members"
"""Label selector for the Service that routes to all agents of a Helm release."""


class Release(NamedTuple):
    """A Helm release of raftq, with the URL and the image of its agents."""

    namespace: str
    name: str
    agents: Agents


async def find_release(api: RemoteClient, namespace: str | None, name: str | None) -> Release:
    """Find the Helm release of the agents. If `namespace` or `name` is given, the Helm release must match it.

    Raises `KubernetesError` unless exactly one Helm release matches.
    """
    selector = {"labelSelector": _MEMBERS + (f",{_RELEASE}={name}" if name else "")}
    folder = f"/api/v1/namespaces/{namespace}/services" if namespace else "/api/v1/services"
    try:
        services = (await api.read(folder, selector)).get("items") or []
    except RequestRefused as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        if namespace:
            raise _lacks_role("Services", namespace, "NAME-cli (raftq-cli for a Helm release named raftq)") from error
        raise KubernetesError(
            "cannot find the agents, because your account is not allowed to list Services in all namespaces: "
            "specify the agents' namespace with --namespace"
        ) from error
    found = {f"{_namespace(each)}/{each['metadata']['labels'][_RELEASE]}": each for each in services}
    if not found:
        where = f"in the namespace {namespace}" if namespace else "in this Kubernetes cluster"
        raise KubernetesError(
            f"no raftq agents were found {where}{f' for the Helm release {name}' if name else ''}: install raftq "
            "first, or select the agents with --namespace and --release"
        )
    if len(found) > 1:
        choice = "--release" if namespace else "--namespace"
        raise KubernetesError(f"found several Helm releases of raftq ({', '.join(found)}): select one with {choice}")
    (service,) = found.values()
    release = service["metadata"]["labels"][_RELEASE]
    return Release(_namespace(service), release, await _describe_agents(api, service, release))


async def _describe_agents(api: RemoteClient, service: Manifest, release: str) -> Agents:
    namespace = _namespace(service)
    selector = {"labelSelector": f"app.kubernetes.io/name=raftq,{_RELEASE}={release}"}
    try:
        pods = (await api.read(f"/api/v1/namespaces/{namespace}/pods", selector)).get("items") or []
    except RequestRefused as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        raise _lacks_role("pods", namespace, f"{service['metadata']['name']}-cli") from error
    containers = [(pod, each) for pod in pods for each in pod["spec"]["containers"] if each["name"] == "agent"]
    if not containers:
        raise KubernetesError(
            f"no agent pods were found for the Helm release {release} in the namespace {namespace}: to find the "
            f"cause, run raftq --namespace {namespace} doctor"
        )
    port = next(each["port"] for each in service["spec"]["ports"] if each.get("name") == "http")
    server = f"http://{service['metadata']['name']}.{namespace}:{port}"
    pod, container = containers[0]
    account = pod["spec"].get("serviceAccountName")
    version = (service["metadata"]["labels"] | pod["metadata"]["labels"]).get(_VERSION, "")
    return Agents(
        server,
        container["image"],
        container.get("imagePullPolicy"),
        service=server,
        account=account and f"{namespace}:{account}",
        is_outdated=version.startswith(("0.1.", "0.2.")),
    )


def _lacks_role(kind: str, namespace: str, role: str) -> KubernetesError:
    return KubernetesError(
        f"cannot find the agents, because your account is not allowed to list {kind} in the namespace {namespace}: "
        f"ask an administrator to bind your account to the chart's Role {role}"
    )


async def check_config_map(api: RemoteClient, wanted: ConfigMapKey) -> None:
    """Check that a ConfigMap in the namespace of `api` holds a certificate, if the user may read the ConfigMap.

    Raises `CannotAdopt` or `KubernetesError`.
    """
    try:
        data = (await api.read(f"/api/v1/namespaces/{api.namespace}/configmaps/{wanted.name}")).get("data") or {}
    except RequestRefused as error:
        if error.status == HTTPStatus.FORBIDDEN:
            return
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        raise CannotAdopt(
            f"there is no ConfigMap {wanted.name} in the namespace {api.namespace}: create it, or leave out "
            "--ca-configmap"
        ) from None
    if "-----BEGIN CERTIFICATE-----" not in data.get(wanted.key, ""):
        raise CannotAdopt(
            f"the ConfigMap {wanted.name} has no PEM certificate under the key {wanted.key} (its keys are: "
            f"{', '.join(data) or 'none'}): use --ca-configmap NAME/KEY to select the key with the agents' CA"
        )


def _namespace(each: Mapping[str, Any]) -> str:
    namespace: str = each["metadata"]["namespace"]
    return namespace


async def read_surroundings(api: RemoteClient, namespace: str, name: str) -> WorkloadSnapshot:
    """Read a Deployment and the objects that affect whether it can be adopted. Raises `KubernetesError`."""

    async def items(group: str, kind: str) -> list[Manifest]:
        return (await api.read(f"{group}/namespaces/{namespace}/{kind}")).get("items") or []

    try:
        deployment = await api.read(f"/apis/apps/v1/namespaces/{namespace}/deployments/{name}")
    except RequestRefused as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        raise KubernetesError(
            f"there is no Deployment {name} in the namespace {namespace}: check the name, or specify the namespace as "
            "NAMESPACE/NAME"
        ) from None
    try:
        nodes = len((await api.read("/api/v1/nodes")).get("items") or [])
    except RequestRefused:
        nodes = None
    return WorkloadSnapshot(
        deployment=deployment,
        services=await items("/api/v1", "services"),
        autoscalers=await items("/apis/autoscaling/v2", "horizontalpodautoscalers"),
        budgets=await items("/apis/policy/v1", "poddisruptionbudgets"),
        claims=await items("/api/v1", "persistentvolumeclaims"),
        nodes=nodes,
    )


async def read_command(api: RemoteClient, pods: list[Manifest], container: str) -> tuple[str, ...]:
    """Return the command line of a container's PID 1. The `pods` are tried in order until a read succeeds.

    Returns `()` if it cannot be read, for example because the user may not run commands in pods.
    """
    for pod in pods:
        metadata = pod["metadata"]
        try:
            words = await api.execute(metadata["namespace"], metadata["name"], container, ["cat", "/proc/1/cmdline"])
        except KubernetesError:
            continue
        if words:
            return tuple(words.decode(errors="replace").rstrip("\0").split("\0"))
    return ()
