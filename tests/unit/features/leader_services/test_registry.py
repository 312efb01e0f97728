import asyncio
import dataclasses
from types import SimpleNamespace

import msgspec
import pytest

from raftq_k8s.controllers.bootstrap.replacement import ReplacementWatch
from raftq_k8s.controllers.context import Context
from raftq_k8s.features.leader_services import feature, orphaned_slices, port_probe
from raftq_k8s.features.leader_services import registry as controller
from raftq_k8s.features.leader_services.probe_state import CLOSED_PORT, Attempt
from raftq_k8s.features.leader_services.rate_limiter import RateLimiter
from raftq_k8s.features.leader_services.registry import LeaderServices
from raftq_k8s.features.leader_services.service_controller import ServiceController
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.runtime import Manager
from raftq_k8s.util.control_loop import ControlLoop
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.fake_leadership import FakeNode, replace_cluster
from tests.support.kube.operators import feature_context
from tests.support.kube.workload import pod, service, slice_of


class SilentWatch:
    """A watch that shows nothing: everything is found by lists."""

    started = 0

    def __init__(self, client, resources, handlers):
        self._plural = resources[0].plural

    async def run(self):
        SilentWatch.started += self._plural == "leases"
        await asyncio.Event().wait()


@pytest.fixture
async def api():
    async with FakeKubeApi() as fake:
        for each in (service("orders"), service("orders-leader", leader_of="orders")):
            fake.services[each.metadata.name] = msgspec.to_builtins(each)
        fake.slices["orders-abcde"] = msgspec.to_builtins(slice_of("orders", pod("a")))
        yield fake


def set_up(client, namespaces):
    """Call `setup` with the parts of a context that leader Services use, and return the manager."""
    settings = SimpleNamespace(pods=SimpleNamespace(statefulset="raftq"))
    parts = {"settings": settings, "client": client, "manager": Manager(), "node": FakeNode()}
    parts["replacement"] = ReplacementWatch(parts["node"])
    context = Context(**dict.fromkeys(each.name for each in dataclasses.fields(Context)) | parts)
    feature.setup(feature_context(context, SimpleNamespace(leader_services=namespaces)))
    return context.manager


@pytest.fixture
async def running(api, monkeypatch):
    """The manager, and the task in which it runs."""

    async def attempt(address, port, timeout_s):
        """The pods have invented addresses, which may belong to real hosts."""
        return Attempt.REFUSED if port == CLOSED_PORT else Attempt.ANSWERED

    monkeypatch.setattr(port_probe, "attempt", attempt)
    monkeypatch.setattr(controller, "NamespaceWatch", SilentWatch)
    monkeypatch.setattr("raftq_k8s.features.leader_services.namespace_cache.RELIST_S", 0.02)
    SilentWatch.started = 0
    client = KubeClient(KubeClientConfig(api.url, "infra"))
    manager = set_up(client, ("test", "missing"))
    task = asyncio.create_task(manager.run())
    yield SimpleNamespace(manager=manager, task=task)
    task.cancel()
    await asyncio.wait({task})
    await client.close()


@pytest.fixture
def services(running):
    return running.manager.get(LeaderServices)


async def test_agent_without_namespaces_has_no_leader_services():
    assert set_up(None, ()).find(LeaderServices) is None


async def test_route_names_the_statefulset_in_the_namespace_of_the_agents(api, services):
    await services._node.lead(5)
    await api.until(lambda: api.slices.get("orders-leader-raftq-ipv4", {}).get("endpoints"))
    assert api.slices["orders-leader-raftq-ipv4"]["metadata"]["annotations"]["raftq.io/release"] == "infra/raftq"


async def test_replaced_leader_writes_no_slice_until_the_recovery_is_abandoned(api, running, services):
    watch = services._namespaces["test"]._context.replacement
    orphan = slice_of("gone", pod("a"), name="gone-raftq-ipv4")
    api.slices["gone-raftq-ipv4"] = orphaned = msgspec.to_builtins(orphan)
    orphaned["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"] = "raftq"
    orphaned["metadata"]["annotations"] = {"raftq.io/release": "infra/raftq"}
    replace_cluster(services._node, watch)
    await services._node.lead(5)
    metrics = running.manager.metrics
    await api.until(lambda: metrics["leader-service"].count and metrics["service-cache"].count > 10)
    assert api.statuses("POST") + api.statuses("PATCH") == []

    watch.observe(None)
    await api.until(lambda: api.slices.get("orders-leader-raftq-ipv4", {}).get("endpoints"))
    await api.until(lambda: not api.slices["gone-raftq-ipv4"]["endpoints"])


async def test_reconciliations_are_counted_by_controller(api, running):
    metrics = running.manager.metrics
    await api.until(lambda: len(metrics) == 3 and all(each.count for each in metrics.values()))
    assert metrics.keys() == {"leader-service", "service-cache", "orphaned-slices"}
    await api.until(lambda: metrics["service-cache"].errors)  # the namespace `missing` cannot be read


async def test_stopped_manager_leaves_no_controller_even_after_a_late_event(api, running, services):
    await api.until(lambda: services.controllers)
    running.task.cancel()
    await asyncio.wait({running.task})
    services._namespaces["test"].cache.update(service("web-leader", leader_of="orders"))
    assert services.list().services == ()
    assert running.manager.find(ServiceController) is None


async def test_namespace_that_cannot_be_read_stops_no_other(api, services):
    await api.until(lambda: services.list().services and services.list().problems)
    (listed,) = services.list().services
    assert (listed.namespace, listed.name, listed.source) == ("test", "orders-leader", "orders")
    assert services.list().problems.keys() == {"missing"}


async def test_many_leader_services_ask_their_pods_less_often(api, services, monkeypatch):
    """The same process holds Raft's elections."""
    rests = set()

    async def rest(self, seconds):
        rests.add(seconds)
        await asyncio.sleep(0.01)

    monkeypatch.setattr(ControlLoop, "wait", rest)
    monkeypatch.setattr(RateLimiter, "min_probe_delay_s", lambda self: 100.0 * self._controllers())
    await services._node.lead(5)
    await api.until(lambda: 100.0 * len(services.controllers) in rests)


async def test_route_of_a_deleted_service_is_emptied_and_still_belongs_to_its_pod(api, services):
    """Else another Service that gets the same name would also lead to that pod."""
    await services._node.lead(5)
    await api.until(lambda: api.slices.get("orders-leader-raftq-ipv4", {}).get("endpoints"))
    del api.services["orders-leader"]
    await api.until(lambda: not api.slices["orders-leader-raftq-ipv4"]["endpoints"], 5)
    (owner,) = api.slices["orders-leader-raftq-ipv4"]["metadata"]["ownerReferences"]
    assert owner["name"] == "a"


async def test_route_is_emptied_whose_service_was_deleted_while_no_agent_led(api, services):
    await services._node.lead(5)
    await api.until(lambda: api.slices.get("orders-leader-raftq-ipv4", {}).get("endpoints"))
    await services._node.follow(6)
    del api.services["orders-leader"]
    await api.until(lambda: not services.controllers)
    assert api.slices["orders-leader-raftq-ipv4"]["endpoints"]
    await services._node.lead(7)
    await api.until(lambda: not api.slices["orders-leader-raftq-ipv4"]["endpoints"], 5)


async def test_route_is_emptied_soon_after_the_label_was_removed(api, services, monkeypatch):
    """Kubernetes routes the Service by its selector now. The former leader may not be ready."""
    monkeypatch.setattr(orphaned_slices, "SETTLE_S", 0.05)
    await services._node.lead(5)
    await api.until(lambda: api.slices.get("orders-leader-raftq-ipv4", {}).get("endpoints"))
    api.services["orders-leader"] = msgspec.to_builtins(service("orders-leader"))
    await api.until(lambda: not api.slices["orders-leader-raftq-ipv4"]["endpoints"], 5)


async def test_route_without_a_label_is_emptied_without_a_quorum(api, services, monkeypatch):
    monkeypatch.setattr(orphaned_slices, "SETTLE_S", 0.05)
    await services._node.lead(5)
    await api.until(lambda: api.slices.get("orders-leader-raftq-ipv4", {}).get("endpoints"))
    services._node.leaderless_ms = 60_000.0
    await services._node.follow(6)
    api.services["orders-leader"] = msgspec.to_builtins(service("orders-leader"))
    await api.until(lambda: not api.slices["orders-leader-raftq-ipv4"]["endpoints"], 5)


async def test_deleted_service_has_no_controller(api, running, services):
    await api.until(lambda: services.controllers)
    del api.services["orders-leader"]
    await api.until(lambda: not services.controllers)
    assert running.manager.find(ServiceController) is None


async def test_deleted_service_has_no_controller_even_if_slices_cannot_be_read_meanwhile(api, services):
    api.services["web-leader"] = msgspec.to_builtins(service("web-leader", leader_of="orders"))
    await api.until(lambda: len(services.controllers) == 2)
    api.refuse = lambda request: 503 if request.path.endswith("endpointslices") else None
    del api.services["web-leader"]
    await api.until(lambda: api.requests[-1][1:] == ("endpointslices", 503))
    api.refuse = lambda request: None
    await api.until(lambda: len(services.controllers) == 1, 5)


async def test_leases_are_watched_only_where_one_is_followed(api, services):
    await api.until(lambda: services.controllers)
    assert SilentWatch.started == 0
    followed = service("orders-leader", leader_of="orders", follow="lease/lock")
    api.services["orders-leader"] = msgspec.to_builtins(followed)
    await api.until(lambda: SilentWatch.started)


async def test_leases_are_watched_once_in_a_namespace(api, services):
    for name in ("orders-leader", "web-leader"):
        api.services[name] = msgspec.to_builtins(service(name, leader_of="orders", follow="lease/lock"))
    await api.until(lambda: len(services.controllers) == 2 and SilentWatch.started)
    assert SilentWatch.started == 1
