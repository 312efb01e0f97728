"""An Ingress or HTTPRoute whose backend selects the leader label gets a warning."""

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.endpoints import read_selecting_services
from raftq_k8s.cli.doctor.routing import check_routing
from raftq_k8s.kube.errors import KubeForbidden, KubeNotFound, KubeUnknownPath
from tests.support.cli.cluster_views import cluster
from tests.support.cli.listed_routes import DIRECT, POD_LABELS, ListedRoutes, service
from tests.support.cli.stuck_objects import LABELS, metadata


def front(**spec):
    return [{"metadata": metadata("front"), "spec": spec}]


def ingress(*backends):
    paths = [{"backend": {"service": {"name": name}}} for name in backends]
    return {"ingresses": front(rules=[{"host": "only.example"}, {"http": {"paths": paths}}])}


def http_route(**backend):
    return {"httproutes": front(rules=[{}, {"backendRefs": [{"name": "web", **backend}]}])}


async def warnings(lists, annotations=None):
    services = [
        service("web", annotations=annotations or {}),
        service("all", LABELS),
        service("raftq-leader-direct", DIRECT),
    ]
    found = await read_selecting_services(ListedRoutes(services=services, **lists), "role", [POD_LABELS])
    return [each for each in check_routing(cluster(), found) if each.check == "ingress"]


@pytest.mark.parametrize(
    "lists",
    [
        pytest.param(ingress("all", "web", "web"), id="rules"),
        pytest.param({"ingresses": front(defaultBackend={"service": {"name": "web"}})}, id="default backend"),
        pytest.param(http_route(), id="HTTPRoute"),
        pytest.param(http_route(kind="Service", namespace="shop"), id="HTTPRoute with namespace"),
    ],
)
async def test_backend_that_selects_the_label_is_one_warning(lists):
    [finding] = await warnings(lists)
    assert (finding.state, "front" in finding.found, "web" in finding.found) == (Severity.WARNING, True, True)
    assert "raftq-leader-direct" in finding.advice
    assert "expose.md#use-an-ingress-or-gateway" in finding.advice


@pytest.mark.parametrize(
    "lists",
    [
        pytest.param(ingress("raftq-leader-direct", "all", "missing"), id="other Services"),
        pytest.param({"ingresses": front(defaultBackend={"resource": {"name": "web"}})}, id="resource"),
        pytest.param(http_route(namespace="mail"), id="another namespace"),
        pytest.param(http_route(kind="ServiceImport"), id="another kind"),
    ],
)
async def test_other_backends_get_no_warning(lists):
    assert await warnings(lists) == []


@pytest.mark.parametrize(
    ("annotations", "kinds"),
    [
        ({"traefik.ingress.kubernetes.io/service.nativelb": "true"}, ["HTTPRoute"]),
        ({"traefik.io/service.nativelb": "true"}, ["Ingress"]),
        ({"traefik.io/service.nativelb": "false"}, ["Ingress", "HTTPRoute"]),
    ],
)
async def test_native_load_balancing_ends_the_warning_for_its_kind(annotations, kinds):
    assert [each.found.split()[1] for each in await warnings(ingress("web") | http_route(), annotations)] == kinds


@pytest.mark.parametrize("error", [KubeForbidden, KubeNotFound, KubeUnknownPath])
async def test_kind_that_cannot_be_listed_does_not_hide_the_other(error):
    assert len(await warnings({"ingresses": error("no")} | http_route())) == 1
