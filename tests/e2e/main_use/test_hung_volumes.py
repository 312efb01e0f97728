"""The ticket example, with its own values, on volumes that hang. Each test runs without orders and with them."""

import asyncio
import json
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from http import HTTPStatus

import pytest

from tests.support import timeouts
from tests.support.agents.agent_process import run_command
from tests.support.cluster.cluster_access import Access, Image, Place
from tests.support.cluster.proxied_examples import example_values
from tests.support.cluster.raftq_release import BY_LABEL, Release, namespace
from tests.support.cluster.small_volumes import SmallVolumes, small_volumes
from tests.support.ticket_sales import EXAMPLE, Audit, audit, buying
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.cluster_faults, pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)]

COMMON_STALL_S = 60


@pytest.fixture(scope="module")
def volumes(fault_injector) -> Iterator[SmallVolumes]:
    with small_volumes(3, freezable=True) as volumes:
        yield volumes


@pytest.fixture(scope="module")
def tickets(access: Access, image: Image, volumes: SmallVolumes) -> Iterator[Release]:
    with namespace("hung") as name, Release(access, name) as release:
        release.kubectl("create", "configmap", "tickets", f"--from-file={EXAMPLE / 'server.py'}")
        release.install(image, *example_values(EXAMPLE, image), *volumes.values)
        yield release


@pytest.fixture(params=["idle", "selling"])
def play(request, tickets: Release, figures: list[str]) -> Callable:
    """Run `scenario(leader, follower, other)`, which returns a figure, and then check the sales."""

    async def play(scenario: Callable[[str, str, str], str]) -> None:
        leader = tickets.wait_settled().name
        followers = [name for name in tickets.members if name != leader]
        url = f"http://{seller(tickets).address}:8080"
        async with buying(lambda: url) if request.param == "selling" else nullcontext([]) as sales:
            figure = await asyncio.to_thread(scenario, leader, *followers)
        figures.append(f"{figure} ({len(sales)} tickets)")
        agent = tickets.place(tickets.pods[tickets.wait_settled().name])
        assert audit(sales, tickets.read(agent, "/v1/data", timeouts.CONDITION_S)) == Audit(lost=0, sold_twice=0)
        tickets.assert_never_two_leaders()

    return lambda scenario: asyncio.run(play(scenario))


def seller(release: Release) -> Place:
    return release.services[BY_LABEL]._replace(port=8080)


def sells(release: Release) -> bool:
    return release.access.ask(seller(release), "PUT", f"/orders/t{time.monotonic_ns()}", timeout_s=1.0).status == 200


def seconds_until(condition: Callable[[], object], what: str) -> float:
    began = time.monotonic()
    eventually(condition, what, every_s=0.2)
    return time.monotonic() - began


def check_doctor(release: Release, sick: str) -> None:
    ended = asyncio.run(run_command("--namespace", release.namespace, "doctor", "--json"))
    print(ended.output, ended.errors)
    disks = next(each for each in json.loads(ended.output)["findings"] if each["check"] == "disks")
    assert ended.code == 1
    assert sick in disks["found"]


def check_evictions(release: Release, sick: str) -> None:
    eventually(lambda: not release.pods[sick].ready, "the sick pod to be unready")
    budget = ("get", "poddisruptionbudget/raftq", "--output=jsonpath={.status.currentHealthy}")
    eventually(lambda: release.kubectl(*budget) == "2", "the budget to count the sick pod")
    assert {release.evict(name) for name in release.members if name != sick} == {HTTPStatus.TOO_MANY_REQUESTS}
    assert release.evict(sick) == HTTPStatus.CREATED
    eventually(lambda: release.pods[sick].terminating, "the eviction")
    eventually(lambda: sells(release), "a sale")


def test_hung_leader_hands_over_and_only_its_pod_can_be_evicted(tickets, volumes, play):
    def scenario(leader, *followers):
        with volumes.frozen(tickets, leader):
            took_s = seconds_until(lambda: any(tickets.pods[name].role == "leader" for name in followers), "the label")
            history = tickets.json(tickets.place(tickets.pods[leader]), "/v1/history")["failovers"]
            assert history[-1]["cause"] == "disk-stalled"
            check_evictions(tickets, leader)
        return f"hung leader: the label moved after {took_s:.1f} s"

    play(scenario)


def test_hung_follower_turns_unready_and_only_its_pod_can_be_evicted(tickets, volumes, play):
    def scenario(leader, follower, other):
        with volumes.frozen(tickets, follower):
            took_s = seconds_until(lambda: not tickets.pods[follower].ready, "the pod to be unready")
            check_doctor(tickets, follower)
            check_evictions(tickets, follower)
        return f"hung follower: unready after {took_s:.1f} s"

    play(scenario)


def test_orders_resume_when_a_follower_is_evicted_beside_a_hung_leader(tickets, volumes, play):
    def scenario(leader, follower, other):
        evicted = tickets.pods[follower]

        def has_returned():
            pod = tickets.pods.get(follower)
            return pod is not None and pod.uid != evicted.uid and pod.address is not None

        with volumes.frozen(tickets, leader):
            eventually(lambda: tickets.evict(follower) == HTTPStatus.CREATED, "the eviction")
            eventually(has_returned, "the follower's new pod")
            took_s = seconds_until(lambda: sells(tickets), "a sale")
        return f"hung leader and evicted follower: orders worked {took_s:.1f} s after its return"

    play(scenario)


def test_common_stall_keeps_the_term_the_label_and_the_traffic(tickets, volumes, play):
    def scenario(leader, *followers):
        before, requests = tickets.leading(), 0
        with volumes.frozen(tickets, *tickets.members):
            deadline = time.monotonic() + COMMON_STALL_S
            while time.monotonic() < deadline:
                assert tickets.access.ask(seller(tickets), "GET", "/ready", timeout_s=5.0).status == HTTPStatus.OK
                assert tickets.pods[leader].role == "leader"
                assert all(pod.ready for pod in tickets.pods.values())
                requests += 1
                time.sleep(0.1)
            assert all(tickets.status(name)["disk_wait_ms"] > 10_000 for name in tickets.members)
        eventually(lambda: sells(tickets), "a sale")
        assert tickets.wait_settled().term == before.term
        return f"common stall: none of {requests} requests failed"

    play(scenario)
