"""The filter's routes under upgrades and with ambiguous Services, and the permissions for leader Services."""

import json
import sys

import pytest

from raftq_k8s.cli.sidecar.filter import SidecarOptions, add_sidecar
from raftq_k8s.config.loader import load_config
from raftq_k8s.config.resolve import resolve
from tests.support import processes
from tests.support.deploy.own_statefulset import STORE
from tests.support.deploy.rendered_chart import Objects, parse
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE, environment_of

SELECTOR = {"app.kubernetes.io/name": "store"}
WEB = {"name": "web", "port": 80, "targetPort": "http"}
CACHE = {"name": "cache", "port": 7000}
METRICS = {"name": "metrics", "port": 9150}
DNS = [{"name": "tcp", "port": 53}, {"name": "udp", "port": 53, "protocol": "UDP"}]


def store(*others, headless=(CACHE,), ordinary=(), declared=None):
    """Return the store's manifests with these ports in its headless Service, an ordinary Service and its container."""
    objects = parse(STORE)
    objects.one("Service")["spec"]["ports"] = list(headless)
    if declared:
        objects.pod()["spec"]["containers"][0]["ports"] = declared
    return Objects((*objects, *([service("web", *ordinary)] if ordinary else []), *others))


def service(name, *ports, **spec):
    fields = {"selector": SELECTOR, "ports": list(ports), **spec}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": fields}


def policy(*ports):
    spec = {"podSelector": {}, "ingress": [{"ports": list(ports)}]}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "own"}, "spec": spec}


def filtered(objects, **options):
    """Return the filter's result, after checking that a second run would change nothing."""
    chosen = SidecarOptions("raftq:1", **options)
    result = add_sidecar(objects, chosen)[0]
    assert sorted(map(json.dumps, add_sidecar(result, chosen)[0])) == sorted(map(json.dumps, result))
    return Objects(result)


def notes(objects, **options):
    return " ".join(add_sidecar(objects, SidecarOptions("raftq:1", **options))[1])


def leader(objects):
    return objects.one("Service", "store-leader")["spec"]


def container(objects, name):
    return next(each for each in objects.pod()["spec"]["containers"] if each["name"] == name)


def named_ports(objects):
    ports = (port for each in objects.pod()["spec"]["containers"] for port in each.get("ports", ()))
    return {(each.get("name"), each.get("protocol", "TCP")): each["containerPort"] for each in ports}


def reached(services, pods):
    """Return the port of the pods in `pods` to which each port of `store-leader` in `services` leads, or `None`."""
    found = {}
    for port in leader(services)["ports"]:
        target = port["targetPort"]
        found[port["name"]] = target if isinstance(target, int) else named_ports(pods).get((target, port["protocol"]))
    return found


def client_ports(objects, name):
    return {(each["name"], each["port"], each["protocol"]) for each in objects.one("Service", name)["spec"]["ports"]}


def agent_settings(objects):
    pod = {"RAFTQ_NAME": "store-0", "RAFTQ_NAMESPACE": "shop", "RAFTQ_POD_UID": "1", "RAFTQ_POD_IPS": "192.0.2.2"}
    given = {each["name"]: each["value"] for each in objects.agent()["env"] if "value" in each}
    return resolve(load_config((), given | pod))


# ------------------------------------------------------------------------------------------------------------- upgrades


@pytest.mark.parametrize(("protocol", "proxy"), [("TCP", False), ("UDP", True)])
def test_moved_port_without_the_proxy_is_reached_in_old_and_new_pods(protocol, proxy):
    def version(number):
        declared = [{"name": "http", "containerPort": number, "protocol": protocol}]
        return filtered(store(headless=[WEB | {"protocol": protocol}], declared=declared), proxy=proxy)

    old, new = version(8080), version(9090)
    assert (reached(new, old), reached(new, new)) == ({"web": 8080}, {"web": 9090})


def test_named_target_is_followed_by_the_proxy_and_bridged_by_the_leader():
    objects = filtered(store(headless=[WEB, METRICS, {"name": "udp", "port": 53, "protocol": "UDP"}]))
    [endpoint] = agent_settings(objects).bridged_ports
    assert (endpoint.service, [each.port for each in endpoint.ports]) == ("store-leader", [17000])
    assert endpoint.slice_name in objects.one("Role", "store-bridge")["rules"][0]["resourceNames"]
    arguments = container(objects, "raftq-proxy")["args"]
    assert [each for each in arguments if each.startswith("--follow-port")] == ["--follow-port=http=7000"]


@pytest.mark.parametrize(
    ("objects", "options", "is_bridged"),
    [
        (store(), {}, True),
        (store(headless=[WEB]), {}, True),
        (store(headless=[METRICS, {"name": "udp", "port": 53, "protocol": "UDP"}]), {}, False),
        (store(headless=[WEB]), {"proxy": False}, False),
        (store(service("store-leader", WEB, selector=SELECTOR | {"role": "leader"}), headless=[WEB]), {}, False),
    ],
    ids=["a number as the target", "a name as the target", "mixed ports", "no proxy", "the user's own leader Service"],
)
def test_ports_are_bridged_by_default_if_all_pass_the_proxy(objects, options, is_bridged):
    result = filtered(objects, **options)
    annotations = result.one("Service", "store-leader-direct")["metadata"].get("annotations")
    assert annotations == ({"raftq.io/bridge-ports": "true"} if is_bridged else None)
    assert not agent_settings(result).config.bridge_ports


def test_limit_of_a_moved_port_is_noted_only_without_the_direct_route():
    objects = store(headless=[WEB])
    assert "container port" in notes(objects, direct_route=False)
    assert "container port" not in notes(objects)


def test_members_may_reach_a_named_target_under_any_number():
    objects = filtered(store(policy({"port": "http"}), headless=[WEB]))
    between_members = objects.one("NetworkPolicy", "store-raftq")["spec"]["ingress"][0]
    assert {"port": "http", "protocol": "TCP"} in between_members["ports"]


def test_proxy_is_added_to_a_number_for_tcp_and_udp_without_an_ambiguous_merge():
    """`kubectl apply` identifies ports by number, so no list may keep one of the two and lose or change the other."""
    before, after = (filtered(store(headless=DNS), proxy=proxy) for proxy in (False, True))
    assert leader(before)["ports"] == leader(after)["ports"]
    assert 53 not in [each["containerPort"] for each in after.agent()["ports"]]
    assert (reached(after, before), reached(after, after)) == ({"tcp": 53, "udp": 53}, {"tcp": 17053, "udp": 53})


def test_leader_service_selects_the_labels_of_the_pods():
    assert leader(filtered(store()))["selector"] == SELECTOR | {"raftq.io/sidecar": "store", "role": "leader"}


RELEASED_FILTER = """
import json, sys
from raftq_k8s.cli.sidecar.filter import SidecarOptions, add_sidecar
cases = json.load(sys.stdin)
print(json.dumps([add_sidecar(each, SidecarOptions("raftq:1", **options))[0] for each, options in cases]))
"""


@HISTORY.mark
def test_every_route_name_and_number_of_the_released_filter_is_kept():
    peers = [{"name": "web", "port": 8000}, {"name": "gossip", "port": 7946, "protocol": "UDP"}]
    inputs = [
        store(),
        store(headless=[WEB, *DNS]),
        store(headless=[]),
        store(headless=peers, ordinary=[WEB]),
        store(headless=DNS, ordinary=DNS[:1]),
        store(ordinary=[METRICS, {"name": "syslog", "port": 514, "protocol": "UDP"}]),
    ]
    cases = [(each, options) for each in inputs for options in ({}, {"proxy": False}, {"ports": [7000, 25]})]
    done = processes.run(
        [sys.executable, "-c", RELEASED_FILTER],
        input=json.dumps(cases),
        env=environment_of(RELEASE),
        capture_output=True,
        text=True,
        check=True,
    )
    for (objects, options), old in zip(cases, map(Objects, json.loads(done.stdout)), strict=True):
        for new in (filtered(objects, **options), filtered(old, **options)):
            assert named_ports(old).items() <= named_ports(new).items()
            for services, pods in ((new, old), (new, new), (old, new)):
                assert reached(old, old).items() <= reached(services, pods).items()
            for name in ("store-leader", "store-leader-direct"):
                assert client_ports(old, name) <= client_ports(new, name)


# --------------------------------------------------------------------------------------------------- ambiguous Services


@pytest.mark.parametrize("headless", [[CACHE], [CACHE, METRICS], []], ids=["its own port", "both ports", "no port"])
def test_headless_service_beside_one_for_metrics_is_routed_too_and_is_unchanged(headless):
    objects = store(headless=headless, ordinary=[METRICS])
    result = filtered(objects)
    assert list(reached(result, result).values()) == [17150, 17000]
    assert result.one("Service", "store") == objects.one("Service", "store")
    assert "--port" in notes(objects)


def test_chosen_port_is_the_only_route_and_its_headless_service_is_unchanged():
    objects = store(ordinary=[METRICS])
    result = filtered(objects, ports=[7000])
    assert reached(result, result) == {"cache": 17000}
    assert result.one("Service", "store") == objects.one("Service", "store")


def test_one_of_two_headless_services_is_not_taken_for_the_peers():
    objects = store(service("other", METRICS, clusterIP="None"))
    assert filtered(objects).one("Service", "store") == objects.one("Service", "store")


def test_nothing_is_guessed_if_the_ordinary_service_has_every_port():
    assert "--port" not in notes(store(ordinary=[WEB]))


def test_guessed_udp_port_does_not_take_an_unready_leader_from_the_proxied_ports():
    objects = filtered(store(headless=[{"name": "gossip", "port": 7946, "protocol": "UDP"}], ordinary=[WEB]))
    assert reached(objects, objects) == {"web": 17000, "gossip": 7946}
    assert leader(objects)["publishNotReadyAddresses"]


def test_guess_whose_number_is_taken_gets_the_number_of_its_target():
    objects = filtered(store(headless=[WEB], ordinary=[METRICS | {"port": 80, "targetPort": 9150}]))
    assert {each["port"]: each["targetPort"] for each in leader(objects)["ports"]} == {
        80: "raftq-tcp-9150",
        7000: "raftq-tcp-7000",
    }


@pytest.mark.parametrize(
    ("objects", "expected"),
    [
        (store(headless=[{"name": "api", "port": 7480}], ordinary=[METRICS]), {"metrics": 17150}),
        (store(headless=DNS, ordinary=DNS[:1]), {"tcp": 17053}),
        (store(policy({"port": 8000, "endPort": 65535}), ordinary=[METRICS]), {"metrics": 17150, "cache": 7000}),
    ],
    ids=["a port of the agent", "a number that is routed for TCP", "no safe port for the proxy"],
)
def test_guess_never_causes_a_refusal_or_an_ambiguous_merge(objects, expected):
    result = filtered(objects)
    assert reached(result, result) == expected


@pytest.mark.parametrize("guess", [{"port": 17000}, {"port": 25}], ids=["the proxy's number", "the same name"])
def test_guess_takes_nothing_from_another_route(guess):
    result = filtered(store(headless=[guess], ordinary=[WEB | {"name": "tcp-25"}]))
    assert [each["port"] for each in leader(result)["ports"]] == [80]
    assert reached(result, result) == {"tcp-25": 17000}


def test_guessed_port_gets_no_readiness_probe_because_nothing_may_listen_on_it():
    objects = store(headless=[], ordinary=[CACHE], declared=[{"name": "unused", "containerPort": 7946}])
    [server] = objects.pod()["spec"]["containers"]
    del server["readinessProbe"]
    objects.pod()["spec"]["containers"].append({"name": "helper", "ports": [{"containerPort": 6060}]})
    result = filtered(objects)
    assert container(result, "server")["readinessProbe"]["tcpSocket"] == {"port": 7000}
    assert "readinessProbe" not in container(result, "helper")


# ------------------------------------------------------------------------------------------------------ leader Services


@pytest.mark.parametrize(("served", "has_bridge"), [("shop", True), ("jobs, shop", True), ("jobs", False)])
def test_bridge_has_its_role_exactly_if_the_agent_turns_it_on(served, has_bridge):
    objects = filtered(store(), direct_route=False, settings={"leader_services": served})
    assert (agent_settings(objects).bridge is not None) == has_bridge
    assert (("Role", "store-bridge") in objects.names()) == has_bridge


def test_pods_without_a_namespace_get_the_role_of_the_bridge_and_a_note():
    objects = parse(STORE.replace(", namespace: shop", ""))
    options = {"direct_route": False, "settings": {"leader_services": "shop"}}
    assert ("Role", "store-bridge") in filtered(objects, **options).names()
    assert "security-optional.md" in notes(objects, **options)


@pytest.mark.parametrize("served", ["shop", "jobs"])
def test_leader_services_are_granted_only_in_the_own_namespace(served):
    settings = {"leader_services": served}
    rules = filtered(store(), settings=settings).one("Role", "store-raftq")["rules"]
    assert any("route" in each["verbs"] for each in rules) == (served == "shop")
    assert ("security-optional.md" in notes(store(), settings=settings)) == (served == "jobs")


@pytest.mark.parametrize(("port", "is_known"), [(80, True), (7000, True), (8080, True), (9090, True), (8008, False)])
def test_port_that_nothing_declares_gets_a_warning(port, is_known):
    ordinary = [WEB, {"name": "admin", "port": 90, "targetPort": 9090}]
    objects = store(ordinary=ordinary, declared=[{"name": "http", "containerPort": 8080}])
    _, notes = add_sidecar(objects, SidecarOptions("raftq:1", ports=[port]))
    assert any(f"has the port {port}, so check --port" in each for each in notes) != is_known
