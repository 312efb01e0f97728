"""Leader Services: one working pod of an unchanged Deployment in another namespace gets all new connections."""

import json
import time
from collections import Counter
from collections.abc import Iterator
from datetime import datetime
from functools import partial

import pytest

from raftq_k8s.features.leader_services.decision import CALM_S
from raftq_k8s.features.leader_services.reason import Reason
from raftq_k8s.release import VERSION
from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, Image, Object, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.led_workload import LedWorkload
from tests.support.cluster.raftq_release import Release
from tests.support.cluster.route_history import endpoints, states
from tests.support.paths import REPOSITORY
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

SERVES_SHOP = True
SECURITY = (
    "securityContext: {runAsNonRoot: true, runAsUser: 1000, allowPrivilegeEscalation: false, "
    "capabilities: {drop: [ALL]}, seccompProfile: {type: RuntimeDefault}}"
)
"""What the namespaces of the tests ask for."""


@pytest.fixture(scope="module")
def workload(access: Access, image: Image, installed: Release, shop: str) -> Iterator[LedWorkload]:
    with LedWorkload(access, shop) as made:
        made.create(image)
        made.wait_ready()
        yield made


@pytest.fixture
def orders(release: Release, workload: LedWorkload) -> Iterator[LedWorkload]:
    """One of its three pods leads at the start of the test, and the others could take over.

    Afterwards, check that all three readers have the pod that leads then.
    """

    def all_ready() -> bool:
        return len(release.listed("services").get("orders-leader", {"spares": []})["spares"]) == 2

    eventually(all_ready, "two pods that could take over")
    yield workload
    workload.assert_readers_follow_leader()


def _raftq(release: Release, *words: str) -> str:
    return release.kubectl("exec", "raftq-0", "--", "raftq", *words)


def _status_after(release: Release, previous: str) -> Object:
    """Wait until the agents list another pod than `previous` for `orders-leader`, and return that entry."""

    def changed() -> Object | None:
        found = release.listed("services").get("orders-leader")
        return found if found and found["leader"] not in (None, previous) else None

    return eventually(changed, f"a successor of {previous}")


def _reason_after(release: Release, previous: str) -> str:
    return str(_status_after(release, previous)["reason"])


def test_killed_pod_is_replaced_before_kubernetes_notices(
    release: Release, orders: LedWorkload, faults: Faults
) -> None:
    leader = orders.wait_led()
    eventually(lambda: release.listed("services")["orders-leader"]["works"], "an answer of its port")
    faults.kill(orders.namespace, [leader])
    assert orders.wait_led(other_than=leader) in orders.pods()
    assert _reason_after(release, leader) == Reason.PROCESS_GONE


def test_slice_of_a_leader_service_is_excluded_from_backups(orders: LedWorkload) -> None:
    eventually(lambda: orders.watch.endpoints(orders.leader_service), "a route")
    assert orders.watch.wait_excluded_from_backups()


@pytest.fixture
def exporter_first(orders: LedWorkload) -> Iterator[None]:
    """The Service `orders` has a second port where nobody listens, and Kubernetes lists it before the first one: it
    sorts them by a hash."""
    path = "jsonpath={.items[*].ports[*].port}"
    selector = "--selector=kubernetes.io/service-name=orders"

    def is_first(port: str) -> bool:
        def listed() -> list[str] | None:
            ports = orders.kubectl("get", "endpointslices", selector, "--output", path).split()
            return ports if port in ports and len(ports) == 2 else None

        return eventually(listed, f"the port {port} in the EndpointSlice")[0] == port

    def replace(ports: list[dict[str, object]]) -> None:
        patch = [{"op": "replace", "path": "/spec/ports", "value": ports}]
        orders.kubectl("patch", "service", "orders", "--type=json", f"--patch={json.dumps(patch)}")

    before = json.loads(orders.kubectl("get", "service", "orders", "--output", "jsonpath={.spec.ports}"))
    try:
        for port in range(9100, 9130):
            replace([*before, {"name": "metrics", "port": port, "targetPort": port}])
            if is_first(str(port)):
                break
        else:
            pytest.fail("no port comes first")
        yield
    finally:
        replace(before)


@pytest.mark.usefixtures("exporter_first")
def test_port_of_the_leader_service_is_asked_and_no_other(
    release: Release, orders: LedWorkload, faults: Faults
) -> None:
    leader = orders.wait_led()
    eventually(lambda: release.listed("services")["orders-leader"]["works"], "an answer of its port")
    faults.kill(orders.namespace, [leader])
    orders.wait_led(other_than=leader)
    assert _reason_after(release, leader) == Reason.PROCESS_GONE


def test_deleted_pod_is_replaced(release: Release, orders: LedWorkload) -> None:
    leader = orders.wait_led()
    orders.kubectl("delete", "pod", leader, "--wait=false")
    orders.wait_led(other_than=leader)
    assert _reason_after(release, leader) in (Reason.TERMINATING, Reason.DELETED)


def test_service_leads_on_while_the_leader_of_raft_changes(
    release: Release, orders: LedWorkload, faults: Faults
) -> None:
    leader = orders.wait_led()
    faults.kill(release.namespace, [release.wait_settled().name])
    release.wait_settled()
    assert orders.wait_led() == leader
    eventually(lambda: release.listed("services")["orders-leader"]["works"], "the new leader to probe the pod")
    faults.kill(orders.namespace, [leader])
    orders.wait_led(other_than=leader)
    assert _reason_after(release, leader) == Reason.PROCESS_GONE


def test_command_lists_and_moves(release: Release, orders: LedWorkload) -> None:
    def listed() -> bool:
        found = release.listed("services")["orders-leader"]
        return (found["leader"], found["problem"]) == (orders.wait_led(), None)

    def moved() -> bool:
        leader = orders.wait_led()
        successor = json.loads(_raftq(release, "services", "move", "orders-leader", "--json"))["leader"]
        return orders.wait_led(other_than=leader) == successor

    eventually(listed, "the pod that answers in the list")
    eventually(moved, "a move to another pod")


def test_event_of_the_service_names_the_pod(orders: LedWorkload) -> None:
    leader = orders.wait_led()
    eventually(lambda: any(leader in each["message"] for each in orders.events("orders-leader")), "an event")


def test_agents_have_no_other_rights_in_that_namespace(release: Release, orders: LedWorkload) -> None:
    account = f"--as=system:serviceaccount:{release.namespace}:raftq"
    listed = orders.kubectl("auth", "can-i", "--list", "--no-headers", account)
    writing = {
        line.split()[0]
        for line in listed.splitlines()
        if {"create", "patch", "delete"} & set(line.split("[")[-1].strip("] ").split())
    }
    reviews = {line for line in writing if line.startswith("self")}
    assert writing - reviews == {
        "endpointslices.discovery.k8s.io",
        "endpointslices.discovery.k8s.io/restricted",
        "events",
    }


def _follow(orders: LedWorkload, what: str) -> None:
    orders.kubectl("annotate", "--overwrite", "service", orders.leader_service, f"raftq.io/follow={what}")


@pytest.fixture
def stops_to_follow(orders: LedWorkload) -> Iterator[None]:
    yield
    orders.kubectl("annotate", "service", orders.leader_service, "raftq.io/follow-")


@pytest.mark.usefixtures("stops_to_follow")
def test_holder_of_a_lease_is_followed(release: Release, orders: LedWorkload) -> None:
    first, second, *_ = sorted(orders.pods())
    for pod in (first, second):
        spec = {"holderIdentity": f"{pod}_3b5c", "leaseDurationSeconds": 15}
        lease = {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "lock"}, "spec": spec}
        orders.kubectl("apply", "--filename", "-", feed=json.dumps(lease))
        _follow(orders, "lease/lock")
        eventually(lambda pod=pod: orders.wait_led() == pod, f"a route to {pod}")


@pytest.mark.usefixtures("stops_to_follow")
def test_pod_that_answers_its_check_is_followed(release: Release, orders: LedWorkload) -> None:
    _follow(orders, "http:8080/primary")
    for pod in sorted(orders.pods())[:2]:
        orders.kubectl("exec", pod, "--", "touch", "/tmp/primary")
        eventually(lambda pod=pod: orders.wait_led() == pod, f"a route to {pod}")
        orders.kubectl("exec", pod, "--", "rm", "/tmp/primary")


def test_example_fails_over(access: Access, image: Image, release: Release, shop: str) -> None:
    example = (REPOSITORY / "examples/leader_services/web.yaml").read_text()
    web = LedWorkload(access, shop, "web")
    example = example.replace(f"localhost/raftq:{VERSION}", image.name).replace(
        "- name: web\n", f"- {SECURITY}\n          name: web\n"
    )
    web.kubectl("apply", "--filename", "-", feed=example)
    web.wait_ready()
    leader = web.wait_led()
    web.kubectl("delete", "pod", leader, "--wait=false")  # a killed one might be back before the agents notice
    assert web.wait_led(other_than=leader) in web.pods()


PROBLEMS = {
    "unknown": ({"raftq.io/leader-of": "nobody"}, {}, "nobody"),
    "matching": ({"raftq.io/leader-of": "orders"}, {"selector": {"app": "orders"}}, "raftq.io/direct"),
    "ports": (
        {"raftq.io/leader-of": "orders"},
        {"ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2}]},
        "a, b",
    ),
}


def test_mistakes_are_named_with_what_to_do(release: Release, orders: LedWorkload) -> None:
    for name, (labels, spec, _) in PROBLEMS.items():
        metadata = {"name": f"{name}-leader", "labels": labels}
        whole = {"selector": {"raftq.io/direct": "written-by-the-leader"}, "ports": [{"port": 80}]} | spec
        service = {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": whole}
        orders.kubectl("apply", "--filename", "-", feed=json.dumps(service))

    def problem(name: str) -> str:
        return release.listed("services").get(name, {"problem": None})["problem"] or ""

    def has_event(name: str, value: str) -> bool:
        return any(each["type"] == "Warning" and value in each["message"] for each in orders.events(name))

    for name, (_, _, expected) in PROBLEMS.items():
        eventually(lambda name=name, expected=expected: expected in problem(f"{name}-leader"), expected)
        eventually(partial(has_event, f"{name}-leader", expected), f"an event that names {expected}")
        # The slices of a deleted Service go in any order, and the watch would count the time between them as a gap.
        orders.kubectl("label", "service", f"{name}-leader", "raftq.io/leader-of-")
        eventually(lambda name=name: not _routed(orders, f"{name}-leader"), "an empty route")
        orders.kubectl("delete", "service", f"{name}-leader")


def _create(orders: LedWorkload, *objects: dict[str, object]) -> None:
    whole = {"apiVersion": "v1", "kind": "List", "items": objects}
    orders.kubectl("apply", "--filename", "-", feed=json.dumps(whole))


def _leader_service(name: str, source: str, **spec: object) -> dict[str, object]:
    ports = [{"name": "http", "port": 80, "targetPort": 8080}]
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name, "labels": {"raftq.io/leader-of": source}},
        "spec": {"selector": {"raftq.io/direct": "written-by-the-leader"}, "ports": ports, **spec},
    }


def _routed(orders: LedWorkload, service: str) -> list[str]:
    """Pods in the EndpointSlices that the agents write for a Service."""
    slices = orders.watch.slices.state.values()
    return [
        endpoint.pod for each in slices if each.service == service and each.by_agents for endpoint in each.endpoints
    ]


def test_second_leader_service_leads_to_the_same_pod(release: Release, orders: LedWorkload) -> None:
    leader = json.loads(_raftq(release, "services", "move", "orders-leader", "--json"))["leader"]
    _create(orders, _leader_service("orders-public-leader", "orders"))
    try:
        eventually(lambda: _routed(orders, "orders-public-leader") == [leader], "the same pod")
    finally:
        orders.kubectl("delete", "service", "orders-public-leader")


def test_route_is_emptied_when_the_label_is_removed(orders: LedWorkload) -> None:
    _create(orders, _leader_service("former-leader", "orders"))
    try:
        eventually(lambda: _routed(orders, "former-leader"), "a route")
        orders.kubectl("label", "service", "former-leader", "raftq.io/leader-of-")
        eventually(lambda: not _routed(orders, "former-leader"), "no route")
    finally:
        orders.kubectl("delete", "service", "former-leader")


@pytest.fixture
def task(image: Image, orders: LedWorkload) -> Iterator[str]:
    """A pod that exists after its end. The Service `task-leader` leads to it."""
    container = {"name": "task", "image": image.name, "command": ["python3", "-m", "http.server", "8080"]}
    container["securityContext"] = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    restricted = {"runAsNonRoot": True, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}}
    pod = {"restartPolicy": "Never", "securityContext": restricted, "containers": [container]}
    pod["terminationGracePeriodSeconds"] = 1
    source = {"selector": {"app": "task"}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]}
    _create(
        orders,
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "task", "labels": {"app": "task"}}, "spec": pod},
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "task"}, "spec": source},
        _leader_service("task-leader", "task"),
    )
    try:
        eventually(lambda: _routed(orders, "task-leader") == ["task"], "a route")
        yield "task"
        eventually(lambda: not _routed(orders, "task-leader"), "no route")
    finally:
        orders.kubectl("delete", "pod/task", "service/task", "service/task-leader")


def _end(orders: LedWorkload, task: str, faults: Faults) -> None:
    """Its address is its own until Kubernetes has recorded the end."""
    faults.kill(orders.namespace, [task])
    orders.kubectl(
        "wait", "--for=jsonpath={.status.phase}=Failed", f"pod/{task}", f"--timeout={timeouts.CONDITION_S:g}s"
    )


def test_address_of_a_pod_that_has_ended_is_removed(orders: LedWorkload, task: str, faults: Faults) -> None:
    _end(orders, task, faults)


def test_address_is_removed_with_its_pod_although_the_definition_is_invalid(orders: LedWorkload, task: str) -> None:
    orders.kubectl("label", "--overwrite", "service", "task-leader", "raftq.io/leader-of=nobody")
    orders.kubectl("label", "pod", task, "app-")


def test_address_of_a_pod_that_has_ended_is_removed_although_the_definition_is_invalid(
    orders: LedWorkload, task: str, faults: Faults
) -> None:
    orders.kubectl("label", "--overwrite", "service", "task-leader", "raftq.io/leader-of=nobody")
    _end(orders, task, faults)


def _agents(release: Release) -> list[str]:
    return [f"{release.namespace}/{name}" for name in release.pods]


def _lose_shared_node(release: Release, orders: LedWorkload, faults: Faults) -> str:
    """Lose a node with two pods, the leader and a standby, and return the reason for the takeover.

    A pod on another node must lead next, before Kubernetes notices the loss.
    """
    replicas = len(kubectl("get", "nodes", "--output=name").split()) + 1
    orders.kubectl("scale", "deployment/orders", f"--replicas={replicas}")
    try:
        orders.wait_ready()
        eventually(lambda: len(release.listed("services")["orders-leader"]["spares"]) == replicas - 1, "all standbys")
        [(node, _)] = Counter(each.node for each in orders.pods().values()).most_common(1)
        lost = [each.name for each in orders.pods().values() if each.node == node]
        if orders.wait_led() not in lost:
            _raftq(release, "services", "move", "orders-leader", lost[0])
        leader = eventually(lambda: next(iter({*_routed(orders, "orders-leader")} & {*lost}), None), "the move")
        since = len(orders.watch.slices.history)
        with faults.isolated_node(node):
            eventually(lambda: {*_routed(orders, "orders-leader")} - {*lost}, "a route to another node")
            assert all(orders.watch.pods.state[name].ready for name in lost), "Kubernetes noticed the loss first"
            later = [state for _, state in states(orders.watch.slices.history)][since:]
            routed = {each.pod for state in later for each in endpoints(state, "orders-leader")}
            assert routed & {*lost} <= {leader}, "the Service routed to the other pod of the lost node in between"
            return _reason_after(release, leader)
    finally:
        orders.kubectl("scale", "deployment/orders", "--replicas=3")


BY_SILENCE = (Reason.NODE_LOST, Reason.UNREACHABLE)


def test_lost_node_is_left_at_once_though_it_has_two_of_the_pods(
    release: Release, orders: LedWorkload, faults: Faults
) -> None:
    assert _lose_shared_node(release, orders, faults) in BY_SILENCE


def test_lost_node_is_left_at_once_soon_after_another_was_drained(
    release: Release, orders: LedWorkload, faults: Faults
) -> None:
    """A takeover because of silence starts a calm period, but a drain does not. The lost node has the Raft leader too,
    so a new Raft leader must learn that from the route."""
    time.sleep(CALM_S)  # the calm period of an earlier test
    drained, successor = orders.wait_led(), release.listed("services")["orders-leader"]["spares"][0]
    node = orders.pods()[successor].node
    release.wait_transferred(next(name for name, pod in release.pods.items() if pod.node == node))
    orders.kubectl("delete", "pod", drained, "--wait=false")
    after_drain = _status_after(release, drained)
    with faults.isolated_node(after_drain["node"]):
        after_loss = _status_after(release, after_drain["leader"])
    assert after_loss["reason"] in BY_SILENCE
    between = datetime.fromisoformat(after_loss["since"]) - datetime.fromisoformat(after_drain["since"])
    assert between.total_seconds() < CALM_S


def test_lost_node_is_noticed_behind_a_policy_that_allows_only_the_port_of_the_program(
    release: Release, orders: LedWorkload, faults: Faults
) -> None:
    with faults.policy(_agents(release), 9):
        assert _lose_shared_node(release, orders, faults) in BY_SILENCE


def test_pods_behind_a_firewall_are_hardly_asked(release: Release, orders: LedWorkload, faults: Faults) -> None:
    """Each dropped packet is an entry in the connection table of a node for two minutes."""
    leader = orders.wait_led()
    with faults.policy(_agents(release), 9, 8080) as dropped:
        eventually(dropped, "a dropped packet", every_s=0.5)
        time.sleep(60)  # the attempts become rarer
        before = dropped()
        time.sleep(60)
        assert dropped() - before <= 8, "each attempt sends its first packet up to twice"
        assert orders.wait_led() == leader
