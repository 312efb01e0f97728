"""The recipes of docs/expose.md for a lost node behind Traefik, beside the backends against which that page warns."""

import json
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import NamedTuple

import pytest

from tests.support import timeouts
from tests.support.cluster import images, traefik_pod
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import DIRECT, LOCAL, MEMBERS, SEPARATE_NODES, Release
from tests.support.cluster.traefik_pod import REQUESTS, WEBSOCKET, Browser
from tests.support.documented_commands import commands_under, documented_file
from tests.support.prerequisites import TRAEFIK
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, TRAEFIK.mark, pytest.mark.needs_image.with_args(images.with_program, "traefik")]

NOT_ANNOTATED = "not-annotated"
"""A copy of NAME-leader-local without the manual's annotation."""

OpenBrowser = Callable[..., Browser]


class Roles(NamedTuple):
    leader: str
    beside_traefik: str
    other_follower: str


@pytest.fixture(scope="module")
def installed(fault_injector: Faults, access: Access, image: Image, own_namespace: str) -> Iterator[Release]:
    recipe = documented_file("values.yaml, for Traefik")
    values = ("--set=nodeProxy.enabled=true,nodeProxy.fallback=true", f"--set-json={json.dumps(recipe)}")
    with Release(access, own_namespace) as release:
        release.install(image, *traefik_pod.application_values(image), SEPARATE_NODES, *values)
        copy = release.get("service", LOCAL) | {"metadata": {"name": NOT_ANNOTATED}}
        del copy["spec"]["clusterIP"], copy["spec"]["clusterIPs"]
        release.kubectl("create", "--filename=-", feed=json.dumps(copy))
        for backend in (LOCAL, DIRECT, NOT_ANNOTATED):
            create_ingress(release, backend)
        yield release


def create_ingress(release: Release, backend: str) -> None:
    """Create the manual's Ingress with another backend, after which the Ingress and its host are named."""
    command = commands_under("docs/expose.md", "Use an Ingress or Gateway")[0]
    own = command.removeprefix("kubectl --namespace raftq").replace(DIRECT, backend).replace("web", backend)
    release.kubectl(*shlex.split(own))


@pytest.fixture
def roles(release: Release) -> Roles:
    leader = release.wait_settled().name
    return Roles(leader, *(each for each in MEMBERS if each != leader))


@pytest.fixture
def open_browser(release: Release, roles: Roles, extra_image: Image) -> Iterator[OpenBrowser]:
    """Return a function that starts a Traefik with some options, and a browser that the leader answers through it."""
    with ExitStack() as stack:

        def open_browser(backend: str, *options: str) -> Browser:
            node = release.node_of(roles.beside_traefik)
            address = stack.enter_context(traefik_pod.running(release, extra_image, node, *options))
            browser = stack.enter_context(Browser(address, f"{backend}.example.org"))
            for kind in (REQUESTS, WEBSOCKET):
                browser.wait_answered(kind, roles.leader)
            return browser

        yield open_browser


def wait_successor(release: Release, former: str) -> str:
    def successor() -> str | None:
        leader = release.leading()
        return leader.name if leader and leader.name != former else None

    return eventually(successor, "another leader")


def test_requests_and_websocket_leave_the_leaders_lost_node_through_the_node_proxy(
    faults: Faults, release: Release, roles: Roles, open_browser: OpenBrowser, figures: list[str]
) -> None:
    recipe, control = open_browser(LOCAL), open_browser(DIRECT)
    with faults.isolated_node(release.node_of(roles.leader)):
        start = time.monotonic()
        successor = wait_successor(release, roles.leader)
        for kind in (REQUESTS, WEBSOCKET):
            recipe.wait_answered(kind, successor)
            pause_s, failures = recipe.longest_pause_s(kind, start), recipe.pods(kind, start).count(None)
            figures.append(f"{kind} behind Traefik, leader's node lost: {pause_s:.1f} s, {failures} failed")
        assert release.pods[roles.leader].ready, "the recovery must not wait until Kubernetes notices the loss"
        with Browser(control.address, control.host) as later:
            later.wait_answered(WEBSOCKET, successor)  # Traefik knows the new endpoint
        for kind in (REQUESTS, WEBSOCKET):
            assert set(control.pods(kind, start)) <= {roles.leader}, "the control must still hang"


def test_timeouts_free_the_requests_but_not_the_websocket(
    faults: Faults, release: Release, roles: Roles, open_browser: OpenBrowser, figures: list[str]
) -> None:
    tuned = open_browser(DIRECT, *documented_file("in the values of Traefik's chart")["additionalArguments"])
    control = open_browser(DIRECT)
    with faults.isolated_node(release.node_of(roles.leader)):
        start = time.monotonic()
        tuned.wait_answered(REQUESTS, wait_successor(release, roles.leader))
        figures.append(f"{REQUESTS} behind Traefik with timeouts: {tuned.longest_pause_s(REQUESTS, start):.1f} s")
        assert set(tuned.pods(WEBSOCKET, start)) <= {roles.leader}
        assert set(control.pods(REQUESTS, start)) <= {roles.leader}, "the control must still hang"


def test_lost_node_of_a_follower_disturbs_clients_only_without_the_annotation(
    faults: Faults, release: Release, roles: Roles, open_browser: OpenBrowser, figures: list[str]
) -> None:
    recipe, control = open_browser(LOCAL), open_browser(NOT_ANNOTATED)
    start = time.monotonic()
    with faults.isolated_node(release.node_of(roles.other_follower)):
        eventually(lambda: not release.pods[roles.other_follower].ready, "Kubernetes to notice", timeouts.RECOVERY_S)
        for kind in (REQUESTS, WEBSOCKET):
            recipe.wait_answered(kind, roles.leader)
            assert set(recipe.pods(kind, start)) == {roles.leader}
            figures.append(f"{kind} behind Traefik, follower's node lost: {recipe.longest_pause_s(kind, start):.1f} s")
        assert len(control.pods(REQUESTS, start)) < len(recipe.pods(REQUESTS, start)) / 2, "the control must hang"
