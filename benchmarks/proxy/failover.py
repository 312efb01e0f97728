"""Measures new and open connections to the nginx of `examples/nginx` while the leader changes.

Each round observes three Services at once: NAME-leader, which leads to the proxy, the direct route to the proxy, and
one that selects the label but leads straight to nginx. The times of elections come from the agents' history, because
the test cluster's nodes share this machine's clock.
"""

import json
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from typing import NamedTuple

from benchmarks.shared import disruptions
from benchmarks.shared.connection_clients import ServiceClients
from benchmarks.shared.connection_outcomes import Death, LeaderChange, Outcome, evaluate
from benchmarks.shared.disruptions import Disruption, Fault
from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.progress import say
from benchmarks.shared.stage import Stage
from raftq_k8s.controllers.handover.peer_health import HANDOVERS_HEADER
from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Access, Image, Place
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.proxied_examples import NGINX, NGINX_SERVICE_PORT, install_example
from tests.support.cluster.raftq_release import BY_LABEL, DIRECT, NAME, Leader, Release, namespace
from tests.support.cluster.route_history import Pod
from tests.support.waiting import Unanswered, eventually

_NGINX_PORT = 8080
_PLAIN = "nginx-plain"
_CALM_S = 1.1
"""Time for kube-proxy to apply earlier changes, with its default `minSyncPeriod` of one second."""
_MOVE_S = 10.0
"""If the traffic has not moved after this time, the round ends and is reported as it is."""
_TAIL_S = 0.2
"""A round ends when the new leader has answered without interruption for this time."""


class ProxyRound(NamedTuple):
    elected_s: float | None
    """From the event until the first change of leader, if there was one."""
    proxied: Outcome
    direct: Outcome
    plain: Outcome


class Site:
    """The installed example."""

    def __init__(self, release: Release, faults: Faults) -> None:
        self._release = release
        self._faults = faults

    def measure(self, event: Disruption) -> ProxyRound:
        """Run one round."""
        release = self._release
        before = self._calm_leader()
        pod = release.pods[before.name]
        with (
            ServiceClients(release.services[BY_LABEL]._replace(port=NGINX_SERVICE_PORT)) as proxied,
            ServiceClients(release.services[DIRECT]._replace(port=NGINX_SERVICE_PORT)) as direct,
            ServiceClients(release.services[_PLAIN]) as plain,
        ):
            eventually(
                lambda: all(each.all_reach(pod.name) for each in (proxied, direct, plain)), "answers from the leader"
            )
            fault = event.cause(release, self._faults, pod)
            self._wait_moved(before, plain, proxied, direct)
        changes = self._changes_since(before)
        found = ProxyRound(
            changes[0].at - fault.started_at if changes else None,
            evaluate(proxied.visits, proxied.kept, changes, fault.death),
            evaluate(direct.visits, direct.kept, changes, fault.death),
            evaluate(plain.visits, plain.kept, changes, fault.death),
        )
        say(f"{event.what}: {found}")
        if event.replaces_pod:
            disruptions.replace_pod(release, pod, "?gracePeriodSeconds=1")
        return found

    def _calm_leader(self) -> Leader:
        """Wait until the pods are healthy, no agent remembers a handover, and kube-proxy has caught up."""
        release = self._release
        release.wait_settled()
        for pod in release.pods.values():
            if _remembers_handover(release.place(pod)):
                say(f"replacing {pod.name}, which has handed over outside of a measured event")
                disruptions.replace_pod(release, pod)
                release.wait_settled()
        time.sleep(_CALM_S)
        return release.wait_settled()

    def _wait_moved(self, before: Leader, plain: ServiceClients, *proxied: ServiceClients) -> None:
        """Wait until all clients reach the new leader, except for the open connection without the proxy."""

        def has_moved() -> bool:
            pod = self._release.pods.get(plain.newest_pod or "")
            if pod is None or pod.role != "leader" or pod.term == str(before.term):
                return False
            # The former leader's proxy reaches the new leader too, so the answers do not show that the route has moved.
            endpoints = {each.pod for each in self._release.watch.endpoints(BY_LABEL)}
            return endpoints == {pod.name} and all(each.all_reach(pod.name) for each in proxied)

        start = unmoved_at = time.monotonic()
        while time.monotonic() < min(start + _MOVE_S, unmoved_at + _TAIL_S):
            time.sleep(0.02)
            if not has_moved():
                unmoved_at = time.monotonic()

    def _changes_since(self, before: Leader) -> list[LeaderChange]:
        """Return the changes of leader, each with the time at which the first agent learned of it."""
        reports = []
        for pod in self._release.pods.values():
            try:
                reports += self._release.json(self._release.place(pod), "/v1/history")["failovers"]
            except Unanswered:  # this agent is restarting
                continue
        assert reports, "no agent returned its history"
        changes, leader = [], before.name
        for term, at, elected in sorted((each["term"], each["at"], each["to"]) for each in reports):
            if term > before.term and elected != leader:
                changes.append(LeaderChange(at, elected))
                leader = elected
        return changes


def _kill_application(release: Release, faults: Faults, leader: Pod) -> Fault:
    server = release.place(leader)._replace(port=_NGINX_PORT)
    killed_at = disruptions.kill_container(release, faults, leader, NGINX.name)
    eventually(lambda: _refuses(server), "nginx to die", every_s=0.002)
    return Fault(killed_at, Death(killed_at, time.time()))


EVENTS = {
    "transfer": disruptions.TRANSFER,
    "delete": disruptions.DELETION,
    "rollout": disruptions.ROLLOUT,
    "kill": disruptions.KILLED_AGENT,
    "crash": Disruption("leader's application killed", _kill_application, replaces_pod=True),
}


@contextmanager
def installed(access: Access, image: Image, faults: Faults) -> Iterator[Site]:
    """Install the example and the Service without the proxy in a namespace of their own."""
    nginx = images.derived(NGINX)
    selector = {"app.kubernetes.io/name": "raftq", "app.kubernetes.io/instance": NAME, "role": "leader"}
    spec = {"selector": selector, "ports": [{"port": NGINX_SERVICE_PORT, "targetPort": _NGINX_PORT}]}
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": _PLAIN}, "spec": spec}
    with namespace("proxied") as name, Release(access, name) as release:
        release.kubectl("create", "--filename", "-", feed=json.dumps(service))
        install_example(NGINX, release, image, nginx)
        yield Site(release, faults)
        release.assert_never_two_leaders()


def _refuses(server: Place) -> bool:
    try:
        socket.create_connection((server.address, server.port), timeout=0.05).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def _remembers_handover(agent: Place) -> bool:
    with closing(HTTPConnection(agent.address, agent.port, timeout=timeouts.CONDITION_S)) as connection:
        connection.request("GET", "/is-application-healthy")
        return bool(connection.getresponse().getheader(HANDOVERS_HEADER))


def measure_proxy(event: Disruption, stage: Stage) -> Iterator[Figure]:
    with installed(stage.access, stage.image, stage.faults) as site:
        rounds = [site.measure(event) for _ in range(stage.rounds)]
    elected = [each.elected_s for each in rounds if each.elected_s is not None]
    yield figure(f"{event.what}: rounds with a change of leader", f"of {len(rounds)}", "", [len(elected)])
    if elected:
        yield figure(f"{event.what} → new leader elected", "s", "", elected)
    yield from _connection_figures(f"{event.what}, with the proxy", [each.proxied for each in rounds])
    yield from _connection_figures(f"{event.what}, direct route and proxy", [each.direct for each in rounds])
    yield from _connection_figures(f"{event.what}, label only", [each.plain for each in rounds])


def _connection_figures(what: str, outcomes: Sequence[Outcome]) -> Iterator[Figure]:
    rounds, opened = len(outcomes), sum(each.opened for each in outcomes)
    for name, total, count in (
        ("rounds with a failed new connection", rounds, sum(each.failed > 0 for each in outcomes)),
        ("failed new connections", opened, sum(each.failed for each in outcomes)),
        ("failed new connections that no pod accepted", opened, sum(each.unconnected for each in outcomes)),
        ("connections that the dying application had accepted", opened, sum(each.accepted for each in outcomes)),
        ("rounds in which an open connection stayed on a former leader", rounds, sum(each.stayed for each in outcomes)),
    ):
        yield figure(f"{what}: {name}", f"of {total}", "", [count])
    for name, values in (
        ("longest wait of a new connection", [each.longest_wait_s for each in outcomes]),
        ("election → last new connection answered by a former leader", [each.stale_s for each in outcomes]),
        ("election → open connections answered by the new leader", [each.moved_s for each in outcomes]),
    ):
        if seconds := [value for value in values if value is not None]:
            yield figure(f"{what}: {name}", "s", "", seconds)
    yield figure(f"{what}: reconnections of the open connection", "times", "", [each.reconnects for each in outcomes])
