"""One leader Service, with a fake Kubernetes API and real programs on addresses of this machine."""

import asyncio
import contextlib
from copy import replace
from unittest.mock import Mock

import msgspec
import pytest

from raftq_k8s.controllers.bootstrap.replacement import ReplacementWatch
from raftq_k8s.features.leader_services import decision, port_probe, probe_state, reason, service_controller
from raftq_k8s.features.leader_services.definition import InvalidService
from raftq_k8s.features.leader_services.namespace_cache import NamespaceCache, NamespaceContext
from raftq_k8s.features.leader_services.probe_state import Attempt
from raftq_k8s.features.leader_services.rate_limiter import RateLimiter
from raftq_k8s.features.leader_services.reason import Reason
from raftq_k8s.features.leader_services.service_controller import ServiceController
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.events import EventRecorder
from raftq_k8s.kube.objects import EndpointPort, EndpointSlice
from raftq_k8s.node.errors import NoLeader
from tests.support.kube.closed_port import closed_port
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.fake_leadership import FakeNode
from tests.support.kube.workload import pod, service, slice_of

LIMITER = RateLimiter(lambda: 1)


class Shop:
    """A namespace with a workload `orders` and a Service that leads to one of its pods."""

    def __init__(self, api, client):
        self.api = api
        self.node = FakeNode()
        self.replacement = ReplacementWatch(self.node)
        self.cache = NamespaceCache(client, lambda name: self.controller.enqueue())
        self.events = EventRecorder("a change of a leader Service")
        self.context = NamespaceContext(client, self.node, self.replacement, "infra/raftq", LIMITER)
        self.controller = ServiceController("orders-leader", self.cache, self.events, self.context)
        self.pods = {}
        self._programs = {}

    def create(self, described):
        self.api.services[described.metadata.name] = msgspec.to_builtins(described)
        self.cache.update(described)

    async def start(self, name, **fields):
        """A pod whose program listens."""
        address = f"127.0.0.{len(self.pods) + 2}"
        self._programs[name] = server = await asyncio.start_server(lambda *_: None, address, 0)
        port = EndpointPort("http", server.sockets[0].getsockname()[1])
        self.pods[name] = replace(pod(name, ports=(port,), **fields), addresses={"IPv4": address})
        self.publish()

    def crash(self, name):
        self._programs.pop(name).close()

    def change(self, name, **fields):
        self.pods[name] = replace(self.pods[name], **fields)
        self.publish()

    def delete(self, name):
        del self.pods[name]
        self.publish()

    def publish(self):
        """The pods have different ports, so each has a slice."""
        self.api.slices = {key: each for key, each in self.api.slices.items() if key.startswith("orders-leader")}
        for name, each in self.pods.items():
            found = slice_of("orders", each, name=f"orders-{name}", ports=each.ports)
            self.api.slices[f"orders-{name}"] = msgspec.to_builtins(found)
        for known in self.cache.slices("orders"):
            self.cache.update(known, deleted=known.metadata.name not in self.api.slices)
        for key, each in self.api.slices.items():
            if key.startswith("orders-") and not key.startswith("orders-leader"):
                self.cache.update(msgspec.convert(each, EndpointSlice))

    def leader(self):
        route = self.api.slices.get("orders-leader-raftq-ipv4", {})
        names = [each["targetRef"]["name"] for each in route.get("endpoints") or ()]
        return names[0] if names else None

    async def leads_to(self, name):
        """Wait until the API and the controller, which has to read its answer, say so."""
        await self.api.until(lambda: self.leader() == self.controller.status().leader == name)


@pytest.fixture(autouse=True)
def reserved_closed_port(monkeypatch):
    """Keep the probes away from port 9 of this machine. The pods have several loopback addresses."""
    with closed_port("0.0.0.0") as port:
        for module in (probe_state, port_probe):
            monkeypatch.setattr(module, "CLOSED_PORT", port)
        yield


@pytest.fixture
async def shop():
    async with FakeKubeApi() as api:
        client = KubeClient(KubeClientConfig(api.url, "test"))
        shop = Shop(api, client)
        shop.create(service("orders"))
        shop.create(service("orders-leader", leader_of="orders"))
        await shop.node.lead(5)
        running = asyncio.gather(shop.controller.run(), shop.events.run())
        yield shop
        running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await running
        await client.close()


async def test_event_describes_the_reason_while_route_and_status_hold_its_code(shop, monkeypatch):
    monkeypatch.setitem(reason._DESCRIPTIONS, Reason.FIRST, "a reworded text")
    await shop.start("orders-a")
    await shop.leads_to("orders-a")
    await shop.api.until(lambda: shop.api.events)
    (event,) = shop.api.events.values()
    assert (event["involvedObject"]["kind"], event["reason"]) == ("Service", "LeaderChanged")
    assert "orders-a" in event["message"]
    assert "a reworded text" in event["message"]
    stored = shop.api.slices["orders-leader-raftq-ipv4"]["metadata"]["annotations"]["raftq.io/reason"]
    assert stored == shop.controller.status().reason == Reason.FIRST


async def test_crashed_program_is_replaced_though_kubernetes_calls_its_pod_ready(shop):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.start("b")
    shop.crash("a")
    await shop.leads_to("b")
    await shop.api.until(lambda: shop.controller.changes[Reason.PROCESS_GONE] == 1)


async def test_deleted_pod_is_replaced(shop):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.start("b")
    shop.delete("a")
    await shop.leads_to("b")


async def test_draining_pod_leads_until_another_one_answers(shop):
    await shop.start("a")
    await shop.leads_to("a")
    shop.change("a", terminating=True)
    await shop.start("b")
    await shop.leads_to("b")
    await shop.api.until(lambda: shop.controller.changes[Reason.TERMINATING] == 1)


async def test_route_is_emptied_some_time_after_the_last_pod_is_gone(shop, monkeypatch):
    monkeypatch.setattr(decision, "PATIENCE_S", 0.05)
    await shop.start("a")
    await shop.leads_to("a")
    shop.delete("a")
    await shop.leads_to(None)


async def test_only_the_leader_of_raft_writes(shop):
    await shop.node.follow(6, "other")
    await shop.start("a")
    await asyncio.sleep(0)
    await shop.node.lead(7)
    shop.controller.enqueue()
    await shop.leads_to("a")
    annotations = shop.api.slices["orders-leader-raftq-ipv4"]["metadata"]["annotations"]
    assert annotations["raftq.io/term"] == "7"


async def test_pod_that_the_api_lists_no_more_is_not_written_although_the_watch_is_silent(shop):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.start("b")
    await shop.start("c")
    for name in ("b", "c"):
        del shop.api.slices[f"orders-{name}"]
    kept = dict(shop.api.slices)
    shop.crash("a")
    await shop.api.until(lambda: shop.api.requests[-1][:2] == ("GET", "endpointslices"))
    assert shop.api.slices.keys() == kept.keys()
    assert shop.leader() == "a"


async def test_pod_that_only_the_api_lists_is_found_with_few_requests_although_the_watch_is_silent(shop):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.start("b")
    await shop.start("c")
    shop.cache.update(msgspec.convert(shop.api.slices["orders-c"], EndpointSlice), deleted=True)
    del shop.api.slices["orders-b"]
    before = len(shop.api.requests)
    shop.crash("a")
    await shop.leads_to("c")
    assert len(shop.api.requests) - before < 10


async def test_route_is_not_emptied_if_the_api_still_lists_its_pod(shop, monkeypatch):
    monkeypatch.setattr(decision, "PATIENCE_S", 0.05)
    await shop.start("a")
    await shop.leads_to("a")
    patches = len(shop.api.patches)
    shop.cache.update(msgspec.convert(shop.api.slices["orders-a"], EndpointSlice), deleted=True)
    await shop.api.until(lambda: shop.cache.slices("orders"))
    await shop.api.until(lambda: shop.controller.status().works)
    assert len(shop.api.patches) == patches


async def test_working_pod_that_another_agent_has_just_chosen_is_kept(shop):
    """The watch has not shown its write yet."""
    await shop.start("a")
    await shop.leads_to("a")
    await shop.node.follow(6, "other")
    for name in ("b", "c"):
        await shop.start(name)
    shown = msgspec.convert(shop.api.slices["orders-leader-raftq-ipv4"], EndpointSlice)
    written = slice_of("orders-leader", shop.pods["c"], name=shown.metadata.name, ports=shop.pods["c"].ports)
    metadata = replace(shown.metadata, resource_version="later")
    shop.api.slices[shown.metadata.name] = msgspec.to_builtins(replace(written, metadata=metadata))
    shop.crash("a")
    await shop.node.lead(7)
    shop.controller.enqueue()
    await shop.api.until(lambda: shop.controller.status().leader == "c")
    assert shop.leader() == "c"
    assert shop.controller.changes.total() == 1


async def invalidate(shop):
    """A mistake in the definition: the label names no Service."""
    shop.create(service("orders-leader", leader_of="typo"))
    await shop.api.until(lambda: shop.controller.status().problem)


async def test_address_does_not_outlive_its_pod_if_the_definition_is_invalid(shop, monkeypatch):
    """A pod that has finished still exists, but is listed no more: its address may soon belong to another one."""
    monkeypatch.setattr(decision, "PATIENCE_S", 0.05)
    await shop.start("a")
    await shop.leads_to("a")
    await invalidate(shop)
    shop.delete("a")
    await shop.api.until(lambda: shop.leader() is None)


async def test_route_stays_while_its_pod_is_listed_if_the_definition_is_invalid(shop, monkeypatch):
    monkeypatch.setattr(decision, "PATIENCE_S", 0.0)
    await shop.start("a")
    await shop.leads_to("a")
    patches = len(shop.api.patches)
    await invalidate(shop)
    selected = slice_of("orders-too", shop.pods["a"], name="orders-too", ports=shop.pods["a"].ports)
    shop.delete("a")
    shop.api.slices["orders-too"] = msgspec.to_builtins(selected)
    await shop.api.until(lambda: shop.api.requests[-1][:2] == ("GET", "endpointslices"))
    assert (shop.leader(), len(shop.api.patches)) == ("a", patches)


async def test_address_of_a_pod_that_has_ended_is_removed_if_the_definition_is_invalid(shop, monkeypatch):
    """Kubernetes may list it until it is deleted."""
    monkeypatch.setattr(decision, "PATIENCE_S", 0.05)
    await shop.start("a")
    await shop.leads_to("a")
    await invalidate(shop)

    async def attempt(address, port, timeout_s):
        return Attempt.SILENT

    monkeypatch.setattr(port_probe, "attempt", attempt)
    shop.change("a", serving=False)
    await shop.api.until(lambda: shop.leader() is None)


async def test_address_does_not_outlive_its_pod_if_there_is_no_quorum(shop, monkeypatch):
    monkeypatch.setattr(decision, "PATIENCE_S", 0.05)
    await shop.start("a")
    await shop.leads_to("a")
    shop.node.leaderless_ms = 60_000.0
    await shop.node.follow(6)
    await shop.start("b")
    shop.delete("a")
    await shop.api.until(lambda: shop.leader() is None)


async def test_second_leader_service_of_a_workload_joins_the_first(shop):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.start("b")
    await shop.api.until(lambda: shop.controller.status().spares)
    first = shop.controller
    await first.move("b")
    second = ServiceController("orders-public-leader", shop.cache, shop.events, shop.context)
    shop.create(service("orders-public-leader", leader_of="orders"))
    running = asyncio.create_task(second.run())
    await shop.api.until(lambda: second.status().leader == "b")
    running.cancel()


async def test_outage_of_the_api_delays_the_change(shop):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.start("b")
    shop.api.refuse = lambda request: 503
    shop.crash("a")
    await shop.api.until(lambda: shop.api.requests[-1][2] == 503)
    shop.api.refuse = lambda request: None
    await shop.leads_to("b")


@pytest.mark.parametrize(("status", "is_error"), [(404, False), (409, False), (403, True), (503, True)])
async def test_failed_correction_of_the_route_is_repeated_without_another_event(shop, status, is_error):
    """The active pod stays the same, so only a reconciliation that reads the cache again finds the wrong port."""
    await shop.start("a")
    await shop.leads_to("a")
    await shop.api.until(lambda: shop.api.events)
    written = shop.api.slices["orders-leader-raftq-ipv4"]
    written["ports"][0]["port"] = 1
    refusals = [status]
    shop.api.refuse = lambda request: refusals.pop() if refusals and request.method == "PATCH" else None
    shop.cache.update(msgspec.convert(written, EndpointSlice))
    await shop.api.until(lambda: shop.api.slices["orders-leader-raftq-ipv4"]["ports"][0]["port"] != 1, 5)
    assert not refusals
    assert shop.controller.metrics.errors == is_error


async def test_only_reconciliations_after_a_change_wait_for_the_rate_limiter(shop, monkeypatch):
    await shop.start("a")
    await shop.leads_to("a")
    monkeypatch.setattr(decision, "PROBE_S", 0.001)
    controller, acquired = shop.controller, []
    await shop.api.until(lambda: not controller._is_changed and controller.metrics.count > 3)

    async def acquire():
        acquired.append(controller.metrics.count)

    monkeypatch.setattr(LIMITER, "acquire", acquire)
    controller.enqueue()
    await shop.api.until(lambda: acquired and controller.metrics.count > acquired[0] + 3)
    assert len(acquired) == 1


async def test_holder_of_a_lease_is_followed(shop):
    await shop.start("a")
    await shop.start("b")
    lease = {"metadata": {"name": "lock", "uid": "1", "resourceVersion": "1"}, "spec": {"holderIdentity": "b_77"}}
    shop.api.leases["lock"] = lease
    shop.create(service("orders-leader", leader_of="orders", follow="lease/lock"))
    relisting = asyncio.create_task(shop.cache.run())
    await shop.leads_to("b")
    relisting.cancel()


@pytest.mark.parametrize("follow", ["lease/typo", "http:{port}/primary"])
async def test_leader_that_the_workload_does_not_name_is_reported_and_the_route_stays(
    shop, monkeypatch, follow, snapshot
):
    monkeypatch.setattr(service_controller, "UNCLEAR_AFTER_S", 0.05)
    monkeypatch.setattr(service_controller, "CHECK_S", 0.05)
    await shop.start("a")
    await shop.leads_to("a")
    port = shop.pods["a"].ports[0].port
    shop.create(service("orders-leader", leader_of="orders", follow=follow.format(port=port)))
    await shop.api.until(lambda: shop.controller.status().problem, 5)
    snapshot(shop.controller.status().problem, {str(port): "PORT"})
    assert shop.leader() == "a"
    shop.create(service("orders-leader", leader_of="orders"))
    await shop.api.until(lambda: shop.controller.status().problem is None, 5)


async def test_command_for_a_missing_singleton_has_the_namespace_of_the_agents(shop, monkeypatch):
    monkeypatch.setattr(service_controller, "UNCLEAR_AFTER_S", 0.05)
    monkeypatch.setattr(service_controller, "CHECK_S", 0.05)
    shop.node.state = Mock(**{"elections.holders": {}})
    await shop.start("a")
    shop.create(service("orders-leader", leader_of="orders", follow="election/typo"))
    await shop.api.until(lambda: "raftq --namespace infra elections" in (shop.controller.status().problem or ""), 5)


async def test_new_agent_replaces_a_pod_that_refuses_while_another_one_answers(shop, monkeypatch):
    """Without a readiness probe Kubernetes calls it ready, and this agent has never seen it answer."""
    monkeypatch.setattr(decision, "CALM_S", 0.0)
    await shop.start("a")
    await shop.leads_to("a")
    await shop.node.follow(6, "other")
    await shop.start("b")
    shop.crash("a")
    shop.controller._decider.probes = probe_state.ProbeResults()
    await shop.node.lead(7)
    shop.controller.enqueue()
    await shop.leads_to("b")


async def test_move_leads_to_the_pod_that_was_asked_for(shop, snapshot):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.start("b")
    await shop.start("c")
    await shop.api.until(lambda: len(shop.controller.status().spares) == 2)
    assert await shop.controller.move("c") == "c"
    assert shop.leader() == "c"
    assert await shop.controller.move("c") == "c", "the answer to the first request may have been lost"
    with pytest.raises(InvalidService) as raised:
        await shop.controller.move("other")
    snapshot(str(raised.value))


async def test_last_pod_leads_on_when_it_has_crashed_but_does_not_work(shop):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.api.until(lambda: shop.controller.status().works)
    shop.crash("a")
    await shop.api.until(lambda: not shop.controller.status().works)
    assert shop.controller.status().leader == shop.leader() == "a"


async def test_problem_is_an_event_and_the_route_stays(shop, snapshot):
    await shop.start("a")
    await shop.leads_to("a")
    shop.cache.update(service("orders"), deleted=True)
    await shop.api.until(lambda: len(shop.api.events) == 2)
    snapshot(shop.controller.status().problem)
    assert shop.leader() == "a"


async def test_problem_that_appears_without_a_leader_is_told_by_the_next_one(shop):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.api.until(lambda: len(shop.api.events) == 1)
    await shop.node.follow(6)
    shop.cache.update(service("orders"), deleted=True)
    await shop.api.until(lambda: shop.controller.status().problem)
    await shop.node.lead(7)
    shop.controller.enqueue()
    await shop.api.until(lambda: len(shop.api.events) == 2)


async def test_problem_that_is_solved_is_forgotten_by_agents_that_do_not_lead(shop):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.node.follow(6, "other")
    shop.cache.update(service("orders"), deleted=True)
    await shop.api.until(lambda: shop.controller.status().problem)
    shop.cache.update(service("orders"))
    await shop.api.until(lambda: shop.controller.status().problem is None, 5)


async def test_agents_that_do_not_lead_name_ports_that_differ(shop, snapshot):
    await shop.node.follow(6, "other")
    await shop.start("a")
    shop.create(service("orders-leader", ("web", "admin"), leader_of="orders"))
    await shop.api.until(lambda: shop.controller.status().problem, 5)
    snapshot(shop.controller.status().problem)
    assert shop.controller.status().spares == ("a",)


async def test_pod_without_the_port_is_left_out_if_another_one_has_it(shop):
    """Such as that of a canary, whose workload is newer."""
    await shop.start("old-1")
    await shop.leads_to("old-1")
    await shop.start("old-2")
    await shop.start("new-1")
    shop.change("new-1", ports=())
    shop.crash("old-1")
    await shop.leads_to("old-2")


async def test_route_of_an_ip_family_that_the_service_has_no_more_does_not_count(shop):
    """Kubernetes does not use it, and nobody writes it again."""
    await shop.start("a")
    await shop.leads_to("a")
    await shop.start("b")
    left = slice_of("orders-leader", shop.pods["a"], name="orders-leader-raftq-ipv6", managed_by="raftq")
    shop.create(service("orders-leader", leader_of="orders", ip_families=("IPv4",)))
    left = replace(left, address_type="IPv6")
    shop.api.slices[left.metadata.name] = msgspec.to_builtins(left)
    shop.cache.update(left)
    await shop.api.until(lambda: shop.controller.status().spares)
    async with asyncio.timeout(5):
        await shop.controller.move("b")
    assert shop.controller.status().leader == "b"


async def test_service_leads_and_says_which_clients_do_not_reach_it(shop):
    shop.create(service("orders-leader", leader_of="orders", internal_traffic_policy="Local"))
    await shop.start("a")
    await shop.leads_to("a")
    status = shop.controller.status()
    assert "internalTrafficPolicy" in status.advice
    assert status.problem is None
    await shop.api.until(lambda: any(each["message"] == status.advice for each in shop.api.events.values()))


async def test_service_that_is_one_too_many_says_so(shop, monkeypatch, snapshot):
    monkeypatch.setattr("raftq_k8s.features.leader_services.namespace_cache.MAX_SERVICES", 1)
    shop.create(service("a-leader", leader_of="orders"))
    shop.controller.enqueue()
    await shop.api.until(lambda: shop.controller.status().problem)
    snapshot(shop.controller.status().problem)


async def test_ip_family_that_no_pod_has_is_named(shop, snapshot):
    shop.create(service("orders-leader", leader_of="orders", ip_families=("IPv6",)))
    await shop.start("a")
    await shop.api.until(lambda: shop.controller.status().problem, 5)
    snapshot(shop.controller.status().problem)


async def test_deleted_route_is_written_again_to_the_same_pod(shop):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.start("b")
    await shop.api.until(lambda: shop.controller.status().spares)
    await shop.controller.move("b")
    deleted = msgspec.convert(shop.api.slices.pop("orders-leader-raftq-ipv4"), EndpointSlice)
    shop.cache.update(deleted, deleted=True)
    await shop.api.until(shop.leader, 5)
    assert shop.leader() == "b"


async def test_slice_that_somebody_else_has_written_is_named(shop):
    await shop.start("a")
    await shop.leads_to("a")
    shop.cache.update(slice_of("orders-leader", shop.pods["a"], name="by-hand", managed_by="me"))
    await shop.api.until(lambda: shop.controller.status().problem, 5)
    assert "by-hand" in shop.controller.status().problem


async def test_missing_right_to_write_is_shown_until_it_is_granted(shop, snapshot):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.start("b")
    shop.api.refuse = lambda request: 403 if request.method == "PATCH" else None
    shop.crash("a")
    await shop.api.until(lambda: shop.controller.status().problem, 5)
    snapshot(shop.controller.status().problem, {shop.api.url: "API"})
    shop.api.refuse = lambda request: None
    await shop.leads_to("b")
    await shop.api.until(lambda: shop.controller.status().problem is None)


async def test_term_that_no_agent_has_written_is_reported(shop, snapshot):
    """Rule 3 of the route would leave it for ever."""
    await shop.start("a")
    await shop.leads_to("a")
    written = shop.api.slices["orders-leader-raftq-ipv4"]
    written["metadata"]["annotations"]["raftq.io/term"] = "50"
    shop.cache.update(msgspec.convert(written, EndpointSlice))
    await shop.api.until(lambda: shop.controller.status().problem, 5)
    snapshot(shop.controller.status().problem)


async def test_one_of_many_pods_can_be_moved_to(shop):
    await shop.start("a-00")
    await shop.leads_to("a-00")
    for number in range(1, 20):
        await shop.start(f"a-{number:02}")
    await shop.api.until(lambda: len(shop.controller.status().spares) == 19)
    async with asyncio.timeout(5):
        await shop.controller.move("a-19")
    assert shop.leader() == "a-19"


async def test_move_that_was_given_up_does_not_happen_later(shop):
    await shop.start("a")
    await shop.leads_to("a")
    await shop.start("b")
    await shop.api.until(lambda: shop.controller.status().spares)
    await shop.api.until(lambda: shop.api.events)
    shop.api.refuse = lambda request: 503
    refused = len(shop.api.requests)
    moving = asyncio.create_task(shop.controller.move("b"))
    await shop.api.until(lambda: len(shop.api.requests) > refused)
    moving.cancel()
    await asyncio.wait({moving})
    shop.api.refuse = lambda request: None
    shop.controller.enqueue()
    await asyncio.sleep(0.5)
    assert {method for method, _, _ in shop.api.requests[refused:]} == {"GET"}
    assert shop.leader() == "a"


async def test_move_leaves_out_a_pod_whose_process_has_just_ended(shop, snapshot):
    """Kubernetes still calls it ready."""
    await shop.start("a")
    await shop.leads_to("a")
    for name in ("b", "c"):
        await shop.start(name)
    await shop.api.until(lambda: len(shop.controller.status().spares) == 2)
    first, second = shop.controller.status().spares
    shop.crash(first)
    async with asyncio.timeout(5):
        assert await shop.controller.move(None) == second
    with pytest.raises(InvalidService) as raised:
        await shop.controller.move(first)
    snapshot(str(raised.value))


async def test_move_names_what_is_wrong_with_the_service(shop, snapshot):
    await shop.start("a")
    await shop.leads_to("a")
    shop.cache.update(service("orders"), deleted=True)
    await shop.api.until(lambda: shop.controller.status().problem)
    with pytest.raises(InvalidService) as raised:
        await shop.controller.move(None)
    snapshot(str(raised.value))


async def test_status_names_leader_reason_and_spares(shop):
    await shop.start("a", node="worker-1")
    await shop.leads_to("a")
    await shop.start("b")
    await shop.start("c", serving=False)
    await shop.api.until(lambda: shop.controller.status().spares)
    status = shop.controller.status()
    assert (status.leader, status.node, status.reason, status.spares) == ("a", "worker-1", Reason.FIRST, ("b",))
    assert status.problem is None


async def silent_node(shop, monkeypatch):
    """The pod that leads and its node are silent, another one answers, and an agent that has never led begins to.
    Returns the ports that it has asked there."""
    monkeypatch.setattr(probe_state, "LOST_AFTER_S", 0.05)
    monkeypatch.setattr(decision, "CALM_S", 0.0)
    await shop.start("a")
    await shop.leads_to("a")
    await shop.node.follow(6, "other")
    await shop.start("b")
    asked = set()

    async def attempt(address, port, timeout_s):
        if address == shop.pods["a"].addresses["IPv4"]:
            asked.add(port)
            return Attempt.SILENT
        return Attempt.ANSWERED if port != probe_state.CLOSED_PORT else Attempt.REFUSED

    monkeypatch.setattr(port_probe, "attempt", attempt)
    await shop.node.lead(7)
    return asked


async def test_lost_node_is_noticed_by_an_agent_that_has_never_led(shop, monkeypatch):
    """Its evidence: it asked the pod once, when that became the leader, and another pod answers now."""
    asked = await silent_node(shop, monkeypatch)
    shop.controller.enqueue()
    await shop.leads_to("b")
    assert asked == {shop.pods["a"].ports[0].port, probe_state.CLOSED_PORT}


async def test_lost_node_is_noticed_by_an_agent_that_was_cut_off_before(shop, monkeypatch):
    """Behind a firewall it would ask the next pod after an hour."""
    monkeypatch.setattr(decision, "HIDDEN_S", 3600.0)
    monkeypatch.setattr(probe_state, "LOST_AFTER_S", 0.05)
    await shop.start("a")
    await shop.leads_to("a")
    await shop.start("b")
    await shop.api.until(lambda: shop.controller.status().spares)
    await shop.node.follow(6, "other")

    async def attempt(address, port, timeout_s):
        if address == shop.pods["a"].addresses["IPv4"]:
            return Attempt.SILENT
        return Attempt.ANSWERED if port != probe_state.CLOSED_PORT else Attempt.REFUSED

    monkeypatch.setattr(port_probe, "attempt", attempt)
    decider, now = shop.controller._decider, asyncio.get_running_loop().time()
    decider._just_ready.clear()
    for name, probed_at in ("a", now - 7200), ("b", now), ("a", now):
        decider.probes.record_port(shop.pods[name].pod.uid, Attempt.SILENT, probed_at)
    await shop.node.lead(7)
    shop.controller.enqueue()
    await shop.leads_to("b")


async def test_lost_node_is_left_though_another_pod_of_the_workload_is_on_it(shop, monkeypatch):
    """The other pods appeared after the leader, so no agent has asked them before."""
    monkeypatch.setattr(probe_state, "LOST_AFTER_S", 0.05)
    monkeypatch.setattr(decision, "CALM_S", 0.0)
    lost = set()

    async def attempt(address, port, timeout_s):
        if address in lost:
            return Attempt.SILENT
        return Attempt.ANSWERED if port != probe_state.CLOSED_PORT else Attempt.REFUSED

    monkeypatch.setattr(port_probe, "attempt", attempt)
    for name, node in (("a", "A"), ("b", "A"), ("c", "B")):
        await shop.start(name, node=node)
        await shop.leads_to("a")
    led = []
    shop.api.before = lambda request, body: led.append(shop.leader())
    lost.update(each.addresses["IPv4"] for each in shop.pods.values() if each.node == "A")
    await shop.leads_to("c")
    assert "b" not in led


async def test_node_is_not_lost_before_a_quorum_has_answered(shop, monkeypatch):
    """Without one, it may be the node of this agent that is cut off."""
    answers = asyncio.Queue()

    async def read(timeout_s):
        if not await answers.get():
            raise NoLeader

    monkeypatch.setattr(shop.node, "read", read)
    await silent_node(shop, monkeypatch)
    shop.controller.enqueue()
    for _ in range(3):
        await answers.put(False)
        await shop.api.until(answers.empty)
        assert shop.leader() == "a"
    await answers.put(True)
    await shop.leads_to("b")
