"""Checks that the direct route and the Services that select the leader label really route to the Raft leader.

This check reads the Services' EndpointSlices. The agents look only at the labels and the readiness of their pods, so
they cannot detect a wrong selector, a wrong target port, or a lagging EndpointSlice controller.

An ingress controller such as Traefik sends nothing to a terminating pod, and applies the next change seconds later.
Requests therefore fail in every rollout if the backend is a Service that selects the leader label.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.installations import NAME_LABEL, list_installed
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.cli.doctor.installation.issue import with_commands
from raftq_k8s.controllers import object_names
from raftq_k8s.controllers.pod_model import FOLLOWER, LEADER
from raftq_k8s.controllers.routing.bridge_rules import MAX_SERVICES, reserved_slice
from raftq_k8s.controllers.routing.services import selecting_services
from raftq_k8s.features.leader_services.definition import SOURCE_LABEL
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.objects import SERVICE_LABEL, EndpointSlice, Service
from raftq_k8s.kube.resources import ENDPOINT_SLICES, HTTP_ROUTES, INGRESSES, POD_METADATA, PODS, SERVICES
from raftq_k8s.kube.slice_writes import is_managed_by_agents
from raftq_k8s.kube.verbs import KubeApi
from raftq_k8s.raft.types import MemberId
from raftq_k8s.status.verdict.facts import Route

CHECK = "endpoints"
NO_SERVICE = Finding.warning(
    CHECK,
    "no Service that selects the leader label was found",
    "create a Service as described in docs/expose.md; if the chart's Service was deleted, upgrade the Helm "
    "release to restore it",
)
_POD_NAME = "statefulset.kubernetes.io/pod-name"
_RELEASE_LABELS = (NAME_LABEL, "app.kubernetes.io/instance")


class Mismatch(NamedTuple):
    """A probable typo in a Service's selector. The selector has `key=selected`, but the leader has `key=actual`."""

    key: str
    selected: str
    actual: str


class ServiceEndpoints(NamedTuple):
    """A Service that should route to the leader, with its EndpointSlices."""

    name: str
    slices: Sequence[EndpointSlice]
    ports: Mapping[str, int | str] = {}
    """The Service's target ports, keyed by port name."""
    mismatch: Mismatch | None = None
    """A probable typo in the Service's selector, or `None`. The typo keeps the Service from selecting the leader."""
    is_direct: bool = False
    """Whether the Service is the direct route, whose endpoints the leader writes."""
    is_beyond_pool: bool = False
    """Whether the bridge has no EndpointSlice left for the Service."""
    ingresses: Sequence[str] = ()
    """The Ingresses and HTTPRoutes that will fail in rollouts because they use the Service."""

    @property
    def targets(self) -> set[str]:
        """Names of the pods to which the Service routes new connections."""
        return {
            each.target_ref.name if each.target_ref else ", ".join(each.addresses)
            for endpoint_slice in self.slices
            for each in endpoint_slice.endpoints or ()
            if each.conditions.ready is not False
        }

    @property
    def published_ports(self) -> set[str]:
        """Names of the ports in the EndpointSlices that have an endpoint."""
        return {port.name for each in self.slices if each.endpoints for port in each.ports or ()}

    @property
    def is_unpublished(self) -> bool:
        """Whether the Service selects the label, but Kubernetes has given it no endpoint. The agents may have."""
        return not self.is_direct and not _has_kubernetes_endpoint(self.slices)

    @property
    def unresolved_ports(self) -> list[int | str]:
        if self.is_unpublished:
            return []
        return [target for name, target in self.ports.items() if name not in self.published_ports]

    @property
    def route(self) -> Route:
        return Route(self.name, self.targets, self.unresolved_ports, self.is_direct)


def _has_kubernetes_endpoint(slices: Sequence[EndpointSlice]) -> bool:
    return any(each.endpoints and not is_managed_by_agents(each) for each in slices)


async def read_in_pod(pod: str, label_key: str, direct_route: str) -> list[ServiceEndpoints]:
    """Call `read_selecting_services` with the service account of the agent pod `pod`. Also raises `NotInCluster`."""
    api = KubeClient(KubeClientConfig.in_cluster())
    try:
        return await read_selecting_services(api, label_key, [(await api.get(POD_METADATA, pod)).labels], direct_route)
    finally:
        await api.close()


async def read_selecting_services(
    api: KubeApi,
    label_key: str,
    pod_labels: Sequence[Mapping[str, str]],
    direct_route: str | None = None,
    services: tuple[Service, ...] = (),
) -> list[ServiceEndpoints]:
    """Read the Services that are meant to route to the leader, together with their EndpointSlices.

    This includes Services that have no endpoint because of one wrong value in their selector. `pod_labels` contains the
    labels of each agent pod. `direct_route` is the agents' setting, by default the chart's name. `services` are all
    Services of the namespace, if the caller has already listed them. Raises `KubeError`.
    """
    statefulset = pod_labels[0].get(_POD_NAME, "").rpartition("-")[0]
    if direct_route is None:
        direct_route = object_names.direct_leader_service(statefulset)
    services = services or await api.list(SERVICES)
    slices, pods = await asyncio.gather(api.list(ENDPOINT_SLICES), list_installed(api, PODS))
    in_use = [each.metadata.labels for each in pods]
    # A release that is scaled to 0 has no pods, but still has its headless Service.
    headless = [each.spec.selector or {} for each in services if each.metadata.name.endswith("-headless")]
    in_use += [each for each in headless if each.get(NAME_LABEL) == "raftq"]
    beyond_pool = selecting_services(services, pod_labels[0], label_key)[_bridge_capacity(statefulset, slices) :]
    ingresses = await read_ingresses(api, services)
    found = []
    for service in services:
        if service.spec.type == "ExternalName":
            continue
        name, selector = service.metadata.name, service.spec.selector or {}
        own_slices = [each for each in slices if each.service == name]
        ports = {port.name: port.target_port for port in service.spec.ports or ()}
        if name == direct_route:
            found.append(ServiceEndpoints(name, own_slices, ports, is_direct=True))
        elif any(selects_leader(selector, label_key, labels) for labels in pod_labels):
            found.append(
                ServiceEndpoints(
                    name, own_slices, ports, is_beyond_pool=service in beyond_pool, ingresses=ingresses[name]
                )
            )
        elif SOURCE_LABEL not in service.metadata.labels and not _has_kubernetes_endpoint(own_slices):
            mismatches = (_find_mismatch(selector, label_key, labels, in_use) for labels in pod_labels)
            if mismatch := next(filter(None, mismatches), None):
                found.append(ServiceEndpoints(name, own_slices, mismatch=mismatch))
    return found


def _bridge_capacity(statefulset: str, slices: Sequence[EndpointSlice]) -> int:
    """Return how many Services the bridge covers. The leader's own slice of `NAME-leader` is one of its pool."""
    filled = (each for each in slices if each.endpoints and each.service == object_names.leader_service(statefulset))
    has_bridged_ports = any(each.metadata.name == reserved_slice(statefulset, each.address_type) for each in filled)
    return MAX_SERVICES - 1 if has_bridged_ports else MAX_SERVICES


def _find_mismatch(
    selector: Mapping[str, str], label_key: str, labels: Mapping[str, str], in_use: Sequence[Mapping[str, str]]
) -> Mismatch | None:
    """Find a probable typo in a Service's selector: a single label value that does not match the leader's pod.

    `labels` are an agent pod's labels, and `label_key` is the key of the leader label. Returns `None` if there is no
    such value, or if the selector seems intended for other pods. That is the case if it selects followers, lacks
    `label_key`, or uses a value from `in_use` (the labels of all raftq Helm releases in the namespace).
    """
    leading = {**labels, label_key: LEADER}
    wrong = [key for key, value in selector.items() if leading.get(key) != value]
    if len(wrong) != 1 or selector.get(label_key) in (None, FOLLOWER):
        return None
    [key] = wrong
    if key not in leading or any(each.get(key) == selector[key] for each in in_use):
        return None
    return Mismatch(key, selector[key], leading[key])


def selects_leader(selector: Mapping[str, str], label_key: str, labels: Mapping[str, str]) -> bool:
    """Return whether a Service's `selector` is intended to select the leader of this Helm release.

    `labels` are the labels of one agent pod, and `label_key` is the key of the leader label.

    The selector must require the leader label. It must also match either all other labels that it lists, or at least
    the Helm release's name and instance labels. In the second case, the caller reports the missing endpoint.
    """
    if selector.get(label_key) != LEADER:
        return False
    is_for_release = all(key in selector and selector[key] == labels.get(key) for key in _RELEASE_LABELS)
    return is_for_release or all(labels.get(key) == value for key, value in selector.items() if key != label_key)


def check_endpoints(
    services: Sequence[ServiceEndpoints], leader: MemberId | None, *, is_outage_explained: bool
) -> Iterator[Finding]:
    """Check that each Service routes to the leader and to no other pod.

    If `is_outage_explained` is true, Services without an endpoint are not reported, because another finding covers
    them.
    """
    if all(each.is_direct for each in services):
        yield NO_SERVICE
    working = []
    for service in services:
        name, targets = service.name, service.targets
        describe = selected().kubectl(f"describe service {name}")
        list_slices = selected().kubectl(f"get endpointslices --selector {SERVICE_LABEL}={name}")
        check_selector = (
            f"compare the Service's selector with the labels of {leader} ({describe}); if they match and the "
            "problem persists, check kube-controller-manager"
        )
        if service.mismatch is not None:
            key, wanted, actual = service.mismatch
            found = f"the Service {name} selects no pod: its selector has {key}={wanted}"
            advice = f"if the Service should route to the leader, change that label in its selector to {key}={actual}:"
            yield Finding.warning(CHECK, found, with_commands(advice, [selected().kubectl(f"edit service {name}")]))
        elif service.is_direct and leader is not None and targets != {leader} and (targets or not is_outage_explained):
            found = f"the direct route {name} routes to {', '.join(sorted(targets)) or 'no pod'} instead of {leader}"
            advice = (
                "a leader repairs the route within 15 s; if the problem persists, look for a missing RBAC permission, "
                "a rejected write, or an EndpointSlice that the agents did not create:"
            )
            commands = [selected().kubectl(f"logs {leader} --container agent"), list_slices]
            yield Finding.error(CHECK, found, with_commands(advice, commands))
        elif not targets:
            if not is_outage_explained:
                yield Finding.error(CHECK, f"the Service {name} has no ready endpoint", check_selector)
        elif leader is not None and (others := sorted(targets - {leader})):
            advice = (
                "this is normal for a moment after a failover; if it persists, check that the selector matches only "
                "the pods of this Helm release, and which EndpointSlice has the other address:"
            )
            found = f"the Service {name} routes to {', '.join(others)}, but the leader is {leader}"
            yield Finding.error(CHECK, found, with_commands(advice, [describe, list_slices]))
        elif service.is_unpublished:
            if not is_outage_explained:
                found = f"Kubernetes has published no endpoint for the Service {name}, which has only the leader's own"
                yield Finding.warning(CHECK, found, check_selector)
        elif service.is_direct and service.ports.keys() != service.published_ports:
            yield _describe_direct_ports(service)
        elif missing := service.unresolved_ports:
            found = f"the Service {name} has a targetPort that the pod does not declare: {', '.join(map(str, missing))}"
            yield Finding.error(CHECK, found, "set targetPort to the name or the number of a container port")
        elif leader is not None:
            working.append(name)
    if working:
        yield Finding.ok(CHECK, f"{', '.join(working)} {'routes' if len(working) == 1 else 'route'} to {leader}")


def _describe_direct_ports(service: ServiceEndpoints) -> Finding:
    commands = [
        selected().kubectl(f"describe service {service.name}"),
        selected().kubectl(f"describe endpointslices --selector {SERVICE_LABEL}={service.name}"),
    ]
    requirement = "the agents have the permission to list Services"
    if missing := sorted(service.ports.keys() - service.published_ports):
        names = ", ".join(name or "(unnamed)" for name in missing)
        found = f"the direct route {service.name} has no endpoint for these ports: {names}"
        advice = (
            "if an upgrade has changed the ports, finish its rollout, or transfer the leadership to an updated pod. "
            f"Otherwise, check that the setting direct_route_ports has these ports, and that {requirement}:"
        )
        return Finding.error(CHECK, found, with_commands(advice, commands))
    names = ", ".join(name or "(unnamed)" for name in sorted(service.published_ports - service.ports.keys()))
    found = f"the EndpointSlices of the direct route {service.name} have ports that the Service lacks: {names}"
    advice = f"OpenShift's router may send clients to these ports. If this persists, check that {requirement}:"
    return Finding.warning(CHECK, found, with_commands(advice, commands))


def _ingress_backends(spec: dict[str, Any], namespace: str) -> Iterator[str]:
    paths = [path for rule in spec.get("rules") or () for path in rule.get("http", {}).get("paths") or ()]
    for backend in (spec.get("defaultBackend", {}), *(path["backend"] for path in paths)):
        if "service" in backend:
            yield backend["service"]["name"]


def _http_route_backends(spec: dict[str, Any], namespace: str) -> Iterator[str]:
    for backend in (each for rule in spec.get("rules") or () for each in rule.get("backendRefs") or ()):
        if (backend.get("kind", "Service"), backend.get("namespace", namespace)) == ("Service", namespace):
            yield backend["name"]


_INGRESS_KINDS = (
    (INGRESSES, _ingress_backends, "traefik.ingress.kubernetes.io/service.nativelb"),
    (HTTP_ROUTES, _http_route_backends, "traefik.io/service.nativelb"),
)
"""Each kind, how to find its backends, and the Service's annotation with which Traefik uses the cluster IP instead."""


async def read_ingresses(api: KubeApi, services: tuple[Service, ...]) -> dict[str, list[str]]:
    """Return the objects that use each Service's endpoints, as in `{"web": ["the Ingress shop"]}`.

    A kind that cannot be listed, for lack of a permission or of its CRD, is left out.
    """
    found: dict[str, list[str]] = {each.metadata.name: [] for each in services}
    for resource, backends, native in _INGRESS_KINDS:
        affected = {each.metadata.name for each in services if each.metadata.annotations.get(native) != "true"}
        with suppress(KubeError):
            for each in await api.list(resource):
                for name in affected.intersection(backends(each.get("spec", {}), api.namespace)):
                    found[name].append(f"the {resource.kind} {each['metadata']['name']}")
    return found
