"""The leader keeps its proxy's ports in `NAME-leader`, on a fake Kubernetes API."""

import pytest

from raftq_k8s.controllers.own_address import own_route
from raftq_k8s.controllers.routing import bridge, bridge_rules, direct_route
from raftq_k8s.controllers.routing.bridged_ports import BridgedPorts
from raftq_k8s.controllers.routing.direct_ports import DirectPorts
from raftq_k8s.kube.objects import EndpointPort, PodReference
from tests.support.kube.routing_members import DIRECT, published

LEADER = "raftq-leader"
SLICE = "raftq-bridge-15-ipv4"
OLD = {"direct_route_ports": "web=17080/TCP,raw=6000/TCP,udp=17080/UDP", "bridge_ports": "17080"}
MOVED = {"direct_route_ports": "web=17090/TCP", "bridge_ports": "17090"}
WEB = {"name": "web", "port": 80, "targetPort": 17080}
UNPROXIED = [
    {"name": "raw", "port": 6000, "targetPort": 6000},
    {"name": "udp", "port": 17080, "targetPort": 17080, "protocol": "UDP"},
]


@pytest.fixture(autouse=True)
def services(api, monkeypatch):
    monkeypatch.setattr(bridge, "FIRST_POLL_S", 0.01)
    monkeypatch.setattr(bridge, "LONGEST_POLL_S", 0.02)
    selector = {"raftq.io/direct": "written-by-the-leader"}
    api.create_service(DIRECT, selector=selector, ports=[WEB, *UNPROXIED], ipFamilies=["IPv4", "IPv6"])
    api.create_service(LEADER)


def route(api):
    """Return the address and the ports in the reserved slice."""
    found = api.slices.get(SLICE, {})
    addresses = [each["addresses"][0] for each in found.get("endpoints") or ()]
    return *addresses, {each["name"]: each["port"] for each in found.get("ports") or ()}


async def first_leader(api, members):
    member = await members(0, **OLD)
    await member.take_the_label(5)
    await api.until(lambda: route(api) == ("10.0.0.0", {"web": 17080}))
    return member


async def test_leader_service_gets_only_the_listed_ports_in_each_ip_family(api, members):
    await first_leader(api, members)
    await api.until(lambda: published(api, LEADER) == {"10.0.0.0", "fd00::0"})


@pytest.mark.parametrize(("family", "address"), [("IPv4", "10.0.0.0"), ("IPv6", "fd00::0")])
async def test_single_stack_services_get_no_address_of_the_other_family(api, members, family, address):
    api.services[DIRECT]["spec"]["ipFamilies"] = [family]
    member = await members(0, **OLD)
    await api.until(lambda: member.operator.manager.get(DirectPorts).metrics.count)
    await member.take_the_label(5)
    await api.until(lambda: published(api, LEADER) and not member.operator.direct_route.pending)
    assert published(api, DIRECT) == published(api, LEADER) == {address}
    assert member.operator.direct_route.report.endpoints == 1


async def test_addresses_follow_a_change_of_the_ip_families(api, members):
    await first_leader(api, members)
    for families, addresses in (["IPv4"], {"10.0.0.0"}), (["IPv4", "IPv6"], {"10.0.0.0", "fd00::0"}):
        api.services[DIRECT]["spec"]["ipFamilies"] = families
        api.announce("services", api.services[DIRECT])
        await api.until(lambda wanted=addresses: published(api, DIRECT) == published(api, LEADER) == wanted)


async def test_each_leader_publishes_the_port_of_its_own_pod_under_the_name_in_the_service(api, members):
    old = await first_leader(api, members)
    api.services[DIRECT]["spec"]["ports"] = [WEB | {"name": "site", "targetPort": 17090}]
    api.announce("services", api.services[DIRECT])
    await api.until(lambda: route(api) == ("10.0.0.0", {"site": 17080}))
    new = await members(1, **MOVED)
    await old.node.follow(6, new.name)
    await new.lead(6)
    await api.until(lambda: route(api) == ("10.0.0.1", {"site": 17090}))


async def test_slice_is_touched_only_once_the_direct_route_has_the_leader(api, members):
    """kube-proxy applies only the first change at once, so that must be the direct route's."""
    seen = []

    def look(request, _):
        if request.path.endswith(SLICE):
            seen.append(published(api, DIRECT))

    api.before = look
    await first_leader(api, members)
    assert seen[0] == {"10.0.0.0", "fd00::0"}


@pytest.mark.parametrize(("rejected", "service"), [(DIRECT, LEADER), ("raftq-bridge-15", DIRECT)])
async def test_rejected_write_leaves_no_former_leader_in_the_other_service(api, members, rejected, service):
    old, new = await first_leader(api, members), await members(1, **OLD)
    api.refuse = lambda request: 422 if rejected in request.path else None
    await old.node.follow(6, new.name)
    await new.lead(6)
    await api.until(lambda: published(api, service) == {"10.0.0.1", "fd00::1"})


async def test_last_leader_removes_its_address_when_it_shuts_down(api, members):
    member = await first_leader(api, members)
    await member.operator.direct_route.release()
    assert not published(api, LEADER)


async def test_bridge_leaves_the_slice_alone_even_if_it_needs_its_whole_pool(api, members):
    for number in range(bridge_rules.MAX_SERVICES):
        api.create_service(f"web-{number}")
    member = await first_leader(api, members)
    api.set_ready(member.name, False)  # the bridge would now withdraw this address from a slice of its own
    await api.until(lambda: not member.operator.readiness.ready_leaders())
    metrics = member.operator.bridge.metrics
    count = metrics.count
    member.operator.bridge.enqueue()
    await api.until(lambda: metrics.count > count and "raftq-bridge-14-ipv4" in api.slices)
    assert all(patch["endpoints"] for name, patch in api.patches if name == SLICE)


async def test_leader_without_the_setting_removes_the_former_leader(api, members):
    old, new = await first_leader(api, members), await members(1)
    await old.node.follow(6, new.name)
    await new.take_the_label(6)
    api.publish(LEADER, new.name)
    await api.until(lambda: not api.slices[SLICE]["endpoints"])


async def test_setting_is_ignored_without_the_bridge_which_would_clean_up(api, members):
    member = await members(0, **OLD, bridge="off")
    await member.lead(5)
    await api.until(lambda: published(api, DIRECT) and not member.operator.direct_route.pending)
    assert SLICE not in api.slices


BY_DEFAULT = {"direct_route_ports": OLD["direct_route_ports"]}


def annotate(api, value):
    api.services[DIRECT]["metadata"]["annotations"] = {} if value is None else {"raftq.io/bridge-ports": value}
    api.announce("services", api.services[DIRECT])


@pytest.fixture
def proxied(api, members):
    """Like `members`, but each pod has a proxy on port 17080, and no member has the setting."""
    for name, pod in api.pods.items():
        pod["spec"]["containers"].append({"name": "raftq-proxy", "args": ["proxy", "--listen=:17080", "--port=8080"]})
        api.set_ready(name, True)
    return lambda ordinal, **settings: members(ordinal, **BY_DEFAULT | settings)


async def has_reconciled(api, member):
    """Wait until the direct route and the bridge have each looked at the slices again."""
    for controller in (member.operator.direct_route, member.operator.bridge) * 2:
        count = controller.metrics.count
        controller.enqueue()
        await api.until(lambda: controller.metrics.count > count)  # noqa: B023


async def wait_seen(api, member, is_requested):
    await api.until(lambda: member.operator.manager.get(DirectPorts).requests_bridged_ports == is_requested)


@pytest.mark.parametrize("value", ["true", " True "])
async def test_annotation_bridges_only_the_ports_of_the_proxy(api, proxied, value):
    annotate(api, value)
    await (await proxied(0)).lead(5)
    await api.until(lambda: route(api) == ("10.0.0.0", {"web": 17080}))


@pytest.mark.parametrize("value", [None, "false"])
async def test_no_port_is_bridged_until_the_service_gets_the_annotation(api, proxied, value):
    annotate(api, value)
    member = await proxied(0)
    await member.take_the_label(5)
    await has_reconciled(api, member)
    assert SLICE not in api.slices
    annotate(api, "true")
    await api.until(lambda: route(api) == ("10.0.0.0", {"web": 17080}))


async def test_pod_that_has_no_proxy_yet_ignores_the_annotation(api, members):
    annotate(api, "true")
    member = await members(0, **BY_DEFAULT)
    await wait_seen(api, member, True)
    await member.take_the_label(5)
    await has_reconciled(api, member)
    assert SLICE not in api.slices


async def test_setting_takes_precedence_over_the_annotation(api, proxied):
    annotate(api, "true")
    member = await proxied(0, bridge_ports="6000")
    await wait_seen(api, member, True)
    await member.lead(5)
    await api.until(lambda: route(api) == ("10.0.0.0", {"raw": 6000}))


async def test_former_leader_stays_while_its_successor_cannot_write(api, proxied, monkeypatch):
    monkeypatch.setattr(bridge_rules, "LIMIT_S", 0.0)  # after that time, the bridge would withdraw a copy
    annotate(api, "true")
    old = await proxied(0)
    await old.take_the_label(5)
    await api.until(lambda: route(api) == ("10.0.0.0", {"web": 17080}))
    await old.node.follow(6, "raftq-1")
    await api.until(lambda: not old.operator.readiness.ready_leaders())
    await has_reconciled(api, old)
    assert published(api, LEADER) == {"10.0.0.0", "fd00::0"}


async def test_leader_keeps_the_slice_without_the_annotation_and_its_successor_empties_it(api, proxied):
    """Cilium and Linkerd would drop the leader if its address left the slice during its term."""
    annotate(api, "true")
    old, new = await proxied(0), await proxied(1)
    await old.take_the_label(5)
    await api.until(lambda: route(api) == ("10.0.0.0", {"web": 17080}))
    annotate(api, None)
    for member in (old, new):
        await wait_seen(api, member, False)
    api.set_ready(old.name, False)  # the bridge would now withdraw this address from a slice of its own
    await api.until(lambda: not old.operator.readiness.ready_leaders())
    await has_reconciled(api, old)
    assert route(api) == ("10.0.0.0", {"web": 17080})
    await old.node.follow(6, new.name)
    await new.take_the_label(6)
    api.publish(LEADER, new.name)
    await api.until(lambda: not api.slices[SLICE]["endpoints"])
    assert not old.operator.direct_route.bridged.slice_names


@pytest.mark.parametrize(
    ("arguments", "ports"),
    [
        (["--listen=:17080", "--port=8080", "--metrics-listen=:7481"], [17080]),
        (["--listen", "[::]:17080", "--port", "8080", "--listen=0.0.0.0:17081", "--port=7481"], [17080, 17081]),
    ],
)
def test_default_has_the_ports_on_which_the_proxy_listens(arguments, ports):
    bridged = BridgedPorts(own_route(LEADER, PodReference("raftq-0", "uid", "test"), "", ["10.0.0.0"], ()).endpoints)
    bridged.set_proxy(arguments)
    bridged.set_requested(True, is_leading=False)
    [endpoint] = bridged.endpoints(EndpointPort(f"p{each}", each) for each in (7481, 8080, 17080, 17081))
    assert [each.port for each in endpoint.ports] == ports


async def test_bridge_neither_polls_nor_copies_because_of_the_leaders_own_endpoint(api, proxied):
    """A leader that has seen its address in the bridge keeps a copy, and a bridge with a copy polls the API."""
    annotate(api, "true")
    member = await proxied(0)
    await member.take_the_label(5)
    api.publish(LEADER, member.name)
    await api.until(lambda: route(api) == ("10.0.0.0", {"web": 17080}))
    await member.take_the_label(7)
    await has_reconciled(api, member)
    assert [name for name, each in api.slices.items() if "bridge" in name and each["endpoints"]] == [
        SLICE,
        SLICE.replace("ipv4", "ipv6"),
    ]
    assert not member.operator.bridge._is_watching_copies


async def test_bridge_does_not_ask_for_the_slice_when_it_lacks_one(api, proxied):
    annotate(api, "true")
    for number in range(bridge_rules.MAX_SERVICES):
        api.create_service(f"web-{number}")
    member = await proxied(0)
    await wait_seen(api, member, True)
    await member.take_the_label(5)
    await api.until(lambda: route(api) == ("10.0.0.0", {"web": 17080}) and "raftq-bridge-14-ipv4" in api.slices)
    requests = []
    api.before = lambda request, _: requests.append(request.path)
    await has_reconciled(api, member)
    assert not [each for each in requests if each.endswith(SLICE)]


async def test_leader_publishes_its_ports_when_it_learns_of_its_proxy(api, members, monkeypatch):
    no_timers = direct_route.RouteTimings(recheck=600.0, repair=600.0)
    monkeypatch.setitem(direct_route.DirectRouteController.__init__.__kwdefaults__, "timings", no_timers)
    annotate(api, "true")
    member = await members(0, **BY_DEFAULT)
    await wait_seen(api, member, True)
    await member.take_the_label(5)
    await has_reconciled(api, member)
    proxy = {"name": "raftq-proxy", "args": ["--listen=:17080"], "ports": [{"containerPort": 17080}]}
    api.pods[member.name]["spec"]["containers"].append(proxy)
    api.set_ready(member.name, True)
    await api.until(lambda: route(api) == ("10.0.0.0", {"web": 17080}))


async def test_missing_permission_for_the_slice_is_logged_and_does_not_slow_the_direct_route(api, proxied, caplog):
    annotate(api, "true")
    api.refuse = lambda request: 403 if "raftq-bridge" in request.path else None
    member = await proxied(0)
    await wait_seen(api, member, True)
    await member.lead(5)
    await api.until(lambda: "own endpoint" in caplog.text and not member.operator.direct_route.pending)
    assert published(api, DIRECT)
    assert not member.operator.direct_route.metrics.errors
