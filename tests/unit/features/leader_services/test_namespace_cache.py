import asyncio
import contextlib

import msgspec
import pytest

from raftq_k8s.features.leader_services.namespace_cache import NamespaceCache, describe
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.errors import KubeUnauthorized
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.workload import pod, service, slice_of

ORDERS, LEADER = service("orders"), service("orders-leader", leader_of="orders")
SLICE = slice_of("orders", pod("a"))


class Namespace:
    def __init__(self, api, client):
        self.api = api
        self.changed = []
        self.cache = NamespaceCache(client, self.changed.append)

    def create(self, *objects):
        """Without an event of the watch."""
        for each in objects:
            kind = self.api.services if each in (ORDERS, LEADER) else self.api.slices
            kind[each.metadata.name] = msgspec.to_builtins(each)

    async def listed(self):
        await self.api.until(lambda: self.changed)


@pytest.fixture
async def namespace():
    async with FakeKubeApi() as api:
        client = KubeClient(KubeClientConfig(api.url, "test"))
        yield Namespace(api, client)
        await client.close()


@contextlib.asynccontextmanager
async def running(cache):
    task = asyncio.create_task(cache.run())
    yield
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task


async def test_lists_leader_services_with_the_slices_of_their_sources(namespace):
    namespace.create(ORDERS, LEADER, SLICE, slice_of("other", pod("b")))
    async with running(namespace.cache):
        await namespace.listed()
    assert namespace.changed == ["orders-leader"]
    assert (namespace.cache.slices("orders"), namespace.cache.slices("other")) == ((SLICE,), ())


async def test_slices_of_a_source_are_read_as_soon_as_a_leader_service_names_it(namespace):
    async with running(namespace.cache):
        await namespace.api.until(lambda: namespace.api.requests)
        namespace.create(ORDERS, LEADER, SLICE)
        namespace.cache.update(LEADER)
        await namespace.api.until(lambda: namespace.cache.slices("orders"))


async def test_lease_is_read_as_soon_as_a_leader_service_follows_it(namespace):
    namespace.create(ORDERS, LEADER)
    lock = {"metadata": {"name": "lock", "uid": "1", "resourceVersion": "1"}, "spec": {"holderIdentity": "a"}}
    namespace.api.leases["lock"] = lock
    async with running(namespace.cache):
        await namespace.listed()
        follower = service("orders-leader", leader_of="orders", follow="lease/lock")
        namespace.api.services["orders-leader"] = msgspec.to_builtins(follower)
        namespace.cache.update(follower)
        await namespace.api.until(lambda: namespace.cache.lease("lock"), 5)


async def test_lease_with_an_impossible_time_does_not_hide_the_others(namespace):
    follower = service("orders-leader", leader_of="orders", follow="lease/lock")
    namespace.api.services["orders-leader"] = msgspec.to_builtins(follower)
    for name, year in (("odd", "0000"), ("lock", "2026")):
        spec = {"holderIdentity": "a", "renewTime": f"{year}-01-01T00:00:00.000000Z"}
        namespace.api.leases[name] = {"metadata": {"name": name, "uid": name, "resourceVersion": "1"}, "spec": spec}
    await namespace.cache.reconcile()
    assert namespace.cache.lease("lock").spec.holder_identity == "a"


async def test_leases_are_not_read_for_a_service_that_follows_a_check(namespace):
    namespace.create(ORDERS)
    namespace.api.services["orders-leader"] = msgspec.to_builtins(
        service("orders-leader", leader_of="orders", follow="http:8008/primary")
    )
    async with running(namespace.cache):
        await namespace.listed()
    assert "leases" not in {kind for _, kind, _ in namespace.api.requests}


async def test_change_of_a_pod_concerns_the_leader_service(namespace):
    namespace.cache.update(LEADER)
    namespace.changed.clear()
    namespace.cache.update(slice_of("other", pod("b")))
    namespace.cache.update(SLICE)
    assert namespace.changed == ["orders-leader"]


async def test_slices_of_the_service_that_listed_the_routed_pod_are_kept_whatever_the_label_says(namespace):
    """They tell when that pod is gone."""
    route = slice_of("orders-leader", pod("a"), name="orders-leader-raftq-ipv4", managed_by="raftq")
    route.metadata.annotations["raftq.io/source"] = "orders"
    namespace.create(ORDERS, SLICE, route)
    namespace.api.services["orders-leader"] = msgspec.to_builtins(service("orders-leader", leader_of="typo"))
    async with running(namespace.cache):
        await namespace.api.until(lambda: namespace.cache.slices("orders"), 5)
    namespace.changed.clear()
    namespace.cache.update(SLICE, deleted=True)
    assert namespace.changed == ["orders-leader"]


async def test_list_does_not_undo_what_the_watch_has_shown_meanwhile(namespace):
    namespace.create(ORDERS, LEADER, SLICE)
    newer = slice_of("orders", pod("a"), pod("b"))

    def change(request, body):
        if request.path.endswith("endpointslices"):
            namespace.cache.update(newer)

    namespace.api.before = change
    async with running(namespace.cache):
        await namespace.api.until(lambda: namespace.changed.count("orders-leader") > 1)
    assert namespace.cache.slices("orders") == (newer,)


async def test_deleted_objects_are_forgotten(namespace):
    namespace.cache.update(LEADER)
    namespace.cache.update(SLICE)
    namespace.changed.clear()
    async with running(namespace.cache):
        await namespace.listed()
    assert (namespace.cache.leader_services, namespace.cache.slices("orders")) == ([], ())


async def test_missing_right_is_named_until_it_is_granted(namespace, monkeypatch):
    monkeypatch.setattr("raftq_k8s.features.leader_services.namespace_cache.RELIST_S", 0.01)
    namespace = Namespace(namespace.api, namespace.cache._client)  # the constructor reads the longest retry delay
    namespace.api.refuse = lambda request: 403
    async with running(namespace.cache):
        await namespace.api.until(lambda: namespace.cache.problem)
        assert "leaderServices.namespaces" in namespace.cache.problem
        namespace.api.refuse = lambda request: None
        await namespace.api.until(lambda: namespace.cache.problem is None)


def test_rejected_request_is_reported_with_its_cause():
    assert "the token has expired" in describe(KubeUnauthorized("the token has expired"), "shop")
