"""Measures new connections to the web server of `examples/web` on all routes of the guides, in the same rounds.

A round starts when kube-proxy and Traefik would apply a change at once, and lasts until they would do so again. It
therefore includes any second outage, and the next round can start immediately.
"""

import json
import random
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

import yaml

from benchmarks.shared import disruptions
from benchmarks.shared.connection_clients import ServiceClients
from benchmarks.shared.connection_outcomes import Departure, RouteOutcome, evaluate_route
from benchmarks.shared.disruptions import Disruption
from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.progress import say
from benchmarks.shared.stage import Stage
from tests.support import timeouts
from tests.support.cluster import traefik
from tests.support.cluster.cluster_access import Access, Image, Object, Place
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import DIRECT, Release, namespace
from tests.support.cluster.route_history import Changed
from tests.support.cluster.web_example import EXAMPLE, PORT, WebExample
from tests.support.waiting import eventually

_INTERVAL_S = 0.04
"""Time between two connections on a route. The clients of all routes share two cores with the cluster."""
_PROXY_PORT = {"name": "web-proxy", "port": 8081, "targetPort": PORT}
_DIRECT_PORT = {"name": "web", "port": 80, "targetPort": "web"}
_DIRECT_PROXY_PORT = {"name": "web-proxy", "port": 81, "targetPort": "web-proxy"}


class RouteName(StrEnum):
    LABEL = "label"
    LABEL_PROXY = "label and proxy"
    DIRECT = "direct route"
    DIRECT_PROXY = "direct route and proxy"
    TRAEFIK_LABEL = "label behind Traefik"
    TRAEFIK_NATIVE = "label behind Traefik with nativelb"
    TRAEFIK_DIRECT = "direct route behind Traefik"


class Scenario(NamedTuple):
    disruption: Disruption
    divisor: int
    """The scenario runs the benchmark's number of rounds divided by this."""
    goals: Mapping[RouteName, str]
    """The highest acceptable share of rounds with a failed request, for the routes that have a goal."""
    is_busy: bool = False
    """Whether an unrelated Service changes all the time."""

    @property
    def what(self) -> str:
        return f"{self.disruption.what} on a busy cluster" if self.is_busy else self.disruption.what


def _label_goals(goal: str) -> dict[RouteName, str]:
    return dict.fromkeys((RouteName.LABEL, RouteName.LABEL_PROXY), goal)


_DIRECT_INGRESS_GOAL = {RouteName.TRAEFIK_DIRECT: "1 in 10"}
_INGRESS_GOALS = _DIRECT_INGRESS_GOAL | {RouteName.TRAEFIK_LABEL: "1 in 10"}
_STALL_GOALS = _label_goals("0") | dict.fromkeys((RouteName.DIRECT, RouteName.DIRECT_PROXY), "0")

SCENARIOS = {
    "transfer": Scenario(disruptions.TRANSFER, 1, _label_goals("1 in 40") | _INGRESS_GOALS),
    "transfer-busy": Scenario(disruptions.TRANSFER, 2, _label_goals("1 in 20") | _INGRESS_GOALS, is_busy=True),
    "delete": Scenario(disruptions.DELETION, 4, _label_goals("1 in 10") | _DIRECT_INGRESS_GOAL),
    "rollout": Scenario(disruptions.ROLLOUT, 4, _label_goals("1 in 10") | _DIRECT_INGRESS_GOAL),
    "kill": Scenario(disruptions.KILLED_AGENT, 4, _label_goals("1 in 10") | _INGRESS_GOALS),
    "stall-4": Scenario(disruptions.stalled_followers(4), 8, _STALL_GOALS),
    "stall-10": Scenario(disruptions.stalled_followers(10), 8, _STALL_GOALS),
}

RouteRound = dict[RouteName, RouteOutcome]


class RoutedExample:
    """The installed example, and the address of each route to it."""

    def __init__(self, release: Release, faults: Faults, places: Mapping[RouteName, Place]) -> None:
        self._release = release
        self._faults = faults
        self._places = places

    def measure(self, scenario: Scenario, rounds: int) -> list[RouteRound]:
        """Run the rounds of a scenario, and show the failures of each one."""
        found = []
        with ExitStack() as stack:
            if scenario.is_busy:
                stack.enter_context(_busy_cluster(self._release))
            for number in range(1, rounds + 1):
                found.append(self._run_round(scenario.disruption))
                failures = [
                    f"\n  {route}: {each.describe_failures()}" for route, each in found[-1].items() if each.failed
                ]
                say(f"{scenario.what}, round {number} of {rounds}:{''.join(failures) or ' no request failed'}")
        return found

    def _run_round(self, disruption: Disruption) -> RouteRound:
        release = self._release
        eventually(lambda: traefik.calm_leader(release), "the EndpointSlices to stop changing", timeouts.RECOVERY_S)
        with ExitStack() as stack:
            clients = {
                route: stack.enter_context(ServiceClients(place, _INTERVAL_S, _read_pod, keeps_connection=False))
                for route, place in self._places.items()
            }
            leader = release.pods[self._wait_routed(clients)]
            fault = disruption.cause(release, self._faults, leader)
            self._wait_routed(clients, since=time.monotonic())
        if disruption is disruptions.ROLLOUT:
            departures = self._terminated_leaders(fault.started_at)
        else:
            departures = [Departure(fault.started_at, leader.name)]
        if disruption.replaces_pod:
            disruptions.replace_pod(release, leader, "?gracePeriodSeconds=1")
        return {
            route: evaluate_route([visit.first for visit in each.visits], fault.started_at, departures)
            for route, each in clients.items()
        }

    def _wait_routed(self, clients: Mapping[RouteName, ServiceClients], since: float = 0.0) -> str:
        """Wait until the routes have stopped changing and all reach the leader. Return the leader's pod."""

        def routed() -> str | None:
            leader = traefik.calm_leader(self._release, since)
            return leader.name if leader and all(each.newest_pod == leader.name for each in clients.values()) else None

        return eventually(routed, "all routes to reach the leader", timeouts.RECOVERY_S, every_s=0.1)

    def _terminated_leaders(self, since: float) -> list[Departure]:
        """Return when the watch first showed each leader's pod as terminating. `since` is a time since the epoch."""
        to_epoch = time.time() - time.monotonic()
        found: dict[str, Departure] = {}
        for event in self._release.watch.pods.history:
            if isinstance(event, Changed) and event.item.terminating and event.item.role == "leader":
                found.setdefault(event.item.uid, Departure(event.at + to_epoch, event.item.name))
        return [each for each in found.values() if each.at >= since]


@contextmanager
def installed(access: Access, image: Image, faults: Faults, chart: Path) -> Iterator[RoutedExample]:
    """Install the example with the proxy and all its Services in a namespace of its own, and start the Traefiks."""
    values = (
        *("--set-json", f"proxy.ports={json.dumps([_PROXY_PORT])}"),
        *("--set-json", f"service.extraPorts={json.dumps([_DIRECT_PORT, _DIRECT_PROXY_PORT])}"),
    )
    proxied = _example_service("web-proxy")
    proxied["spec"]["publishNotReadyAddresses"] = True
    proxied["spec"]["ports"][0]["targetPort"] = _PROXY_PORT["name"]
    native = _example_service("web-native")
    native["metadata"]["annotations"] = traefik.NATIVE_LB
    with namespace("routes") as name, Release(access, name) as release, ExitStack() as traefiks:
        say(f"installing the web example in the namespace {name}")
        for service in (proxied, native):
            release.kubectl("create", "--filename", "-", feed=json.dumps(service))
        WebExample(release, image, *values, chart=chart, leader_ports=())
        release.wait_settled()
        places = {
            RouteName.LABEL: release.services["web"],
            RouteName.LABEL_PROXY: release.services["web-proxy"],
            RouteName.DIRECT: release.services[DIRECT]._replace(port=80),
            RouteName.DIRECT_PROXY: release.services[DIRECT]._replace(port=81),
            RouteName.TRAEFIK_LABEL: traefiks.enter_context(traefik.running(release, "web")).place,
            RouteName.TRAEFIK_NATIVE: traefiks.enter_context(traefik.running(release, "web-native")).place,
            RouteName.TRAEFIK_DIRECT: traefiks.enter_context(traefik.running(release)).place,
        }
        traefik.wait_calm(release)
        yield RoutedExample(release, faults, places)
        release.assert_never_two_leaders()


def _example_service(name: str) -> Object:
    service: Object = yaml.safe_load((EXAMPLE / "service.yaml").read_text())
    service["metadata"]["name"] = name
    return service


def _read_pod(body: str) -> str:
    pod: str = json.loads(body)["pod"]
    return pod


@contextmanager
def _busy_cluster(release: Release) -> Iterator[None]:
    """Change a Service in another namespace about twice a second, so that kube-proxy syncs at random times."""
    access, ended = release.access, threading.Event()
    service = {"metadata": {"name": "unrelated"}, "spec": {"ports": [{"port": 80}]}}
    endpoints = {
        "metadata": {"name": "unrelated", "labels": {"kubernetes.io/service-name": "unrelated"}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [release.pods[release.members[0]].address]}],  # no client uses this Service
    }

    def write(method: str, path: str, body: Object) -> None:
        answer = access.api(method, path, body)
        assert answer.status in (200, 201), answer

    def change_port(path: str) -> None:
        while not ended.wait(random.uniform(0.2, 0.8)):
            write("PATCH", path, {"ports": [{"port": random.randrange(1, 65536)}]})

    with namespace("unrelated") as name, ThreadPoolExecutor(1) as thread:
        slices = f"/apis/discovery.k8s.io/v1/namespaces/{name}/endpointslices"
        write("POST", f"/api/v1/namespaces/{name}/services", service)
        write("POST", slices, endpoints)
        changing = thread.submit(change_port, f"{slices}/unrelated")
        try:
            yield
        finally:
            ended.set()
        changing.result()  # without the changes, the rounds would have measured a quiet cluster


def measure_routes(stage: Stage) -> Iterator[Figure]:
    with installed(stage.access, stage.image, stage.faults, stage.chart) as example:
        for event in stage.events:
            scenario = SCENARIOS[event]
            rounds = example.measure(scenario, max(1, stage.rounds // scenario.divisor))
            for route in RouteName:
                outcomes = [each[route] for each in rounds]
                yield from route_figures(f"{scenario.what}, {route}", scenario.goals.get(route, ""), outcomes)


def route_figures(what: str, goal: str, outcomes: Sequence[RouteOutcome]) -> Iterator[Figure]:
    """Summarize the rounds of one route. A time covers only the rounds in which requests failed or moved."""
    failing = [each.failing_s for each in outcomes if each.failed]
    yield figure(f"{what}: rounds with a failed request", f"of {len(outcomes)}", goal, [len(failing)])
    for name, values in (
        ("time for which requests failed in those rounds", failing),
        ("event → first answer of the successor", [each.successor_s for each in outcomes]),
        ("event → last answer of the former leader", [each.former_s for each in outcomes]),
    ):
        if seconds := [value for value in values if value is not None]:
            yield figure(f"{what}: {name}", "s", "", seconds)
