"""The web example keeps its endpoints through a change of leader, a stall of the quorum, and damage to a slice.

The tests share one installation with the default values, so the bridge is on and the label is held for 15 seconds.
"""

import json
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress

import pytest
import yaml

from tests.support.cluster.admission import counted_writes
from tests.support.cluster.agent_metrics import scrape, total
from tests.support.cluster.cluster_access import Access, Image, Place
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import DIRECT, MEMBERS, NAME, Release
from tests.support.cluster.route_history import bridging, leaders, ready_pods_since, states
from tests.support.cluster.web_example import AGENT, EXAMPLE, HOLD_S, PORT, Visitors, WebExample
from tests.support.waiting import Unanswered, eventually

DIRECT_SLICE = f"{DIRECT}-ipv4"
SLICE_CHECK_S = 12.0
"""Interval at which the leader lists its slices."""
LABEL_CHECK_S = 32.0
"""Interval at which the agents check the labels."""
REPAIR_S = 15.0
"""Documented time within which a damaged slice is repaired."""
STALL_S = 7.0
"""Longer than the 5 seconds for which the direct route stays even without a hold."""


@pytest.fixture(scope="module")
def example(access: Access, image: Image, own_namespace: str) -> Iterator[WebExample]:
    with Release(access, own_namespace) as release:
        yield WebExample(release, image)


@pytest.fixture(scope="module")
def installed(example: WebExample) -> Release:
    return example.release


def others(leader: str) -> list[str]:
    return [name for name in MEMBERS if name != leader]


def behind(release: Release, service: str) -> set[str]:
    return {each.pod for each in release.watch.endpoints(service) if each.ready}


def claims_to_lead(release: Release, pod: str) -> bool:
    status = release.access.ask(release.place(release.pods[pod]), "GET", "/is-leader").status
    assert status in (200, 503)
    return status == 200


def wait_holding(release: Release, pod: str) -> None:
    eventually(lambda: release.status(pod)["label"]["held"], f"{pod} to hold its label")


def assert_label_stayed(release: Release, pod: str, since: float) -> None:
    later = [state for event, state in states(release.watch.pods.history) if event.at > since]
    labelled = {tuple(each.name for each in leaders(state)) for state in (*later, release.pods)}
    assert labelled == {(pod,)}
    assert ready_pods_since(release.watch.slices.history, "web", since) == [{pod}]


# The bridge


def test_all_readers_have_the_leader_after_each_transfer(release: Release) -> None:
    first = release.wait_settled().name
    for successor in (*others(first), first):
        release.wait_transferred(successor)
        release.assert_readers_follow_leader()


@pytest.mark.long
def test_all_readers_have_the_leader_after_a_quick_return(release: Release) -> None:
    """The bridge may still have the first leader's address when that pod gets the label again."""
    first = release.wait_settled().name
    for successor in others(first):
        release.wait_transferred(successor)
        release.wait_transferred(first)
        release.assert_readers_follow_leader()


def test_bridge_keeps_the_former_leader_and_not_the_new_one(release: Release) -> None:
    """The leader's own endpoint for `leaderPorts` is a separate slice, which is meant to follow the leader."""
    former, start = release.wait_settled(), time.monotonic()
    new = release.wait_transferred(others(former.name)[0])
    assert release.wait_settled() == (new.name, former.term + 1), "an election disturbed the test"
    later = [state for event, state in states(release.watch.slices.history) if event.at > start]
    copies = [part for state in later for part in bridging(state) if not part.has_bridged_ports]
    assert {each.pod for part in copies for each in part.endpoints} == {former.name}


@pytest.fixture
def later_service(release: Release) -> Iterator[Place]:
    """Create a second Service like the example's, which the leader has never seen. Its target port is a name."""
    service = yaml.safe_load((EXAMPLE / "service.yaml").read_text()) | {"metadata": {"name": "later"}}
    [port] = service["spec"]["ports"]
    assert isinstance(port["targetPort"], str)
    created = json.loads(release.kubectl("create", "--filename=-", "--output=json", feed=json.dumps(service)))
    yield Place("services", release.namespace, "later", created["spec"]["clusterIP"], port["port"])
    release.kubectl("delete", "service", "later")


def test_service_created_later_is_never_empty_during_a_transfer(release: Release, later_service: Place) -> None:
    """The first transfer has to create a slice for the Service, and the others reuse it."""
    service, slices = later_service.name, release.watch.slices
    eventually(lambda: behind(release, service), "the endpoint of the new Service")

    def check_transfer(new: str) -> None:
        start = time.monotonic()
        release.wait_transferred(new)
        release.wait_settled()
        release.watch.assert_readers_follow(lambda: new, service, since=start)
        routes = ready_pods_since(slices.history, service, start)
        assert all(routes), routes
        eventually(lambda: release.json(later_service, "/")["pod"] == new, "an answer from the new leader")

    first = release.wait_settled().name
    for successor in (*others(first), first):
        check_transfer(successor)
    used = {part for _, state in states(slices.history) for part in bridging(state) if part.service == service}
    assert {part.ports for part in used} == {(PORT,)}


# The held label


def test_label_and_direct_route_stay_while_both_followers_stall(
    release: Release, example: WebExample, faults: Faults
) -> None:
    leader, start = example.wait_routed_to_leader_only(), time.monotonic()
    with faults.stalled(release.namespace, others(leader), AGENT), Visitors(release.access, example.service) as clients:
        wait_holding(release, leader)
        assert total(scrape(release, leader), "raftq_label_held") == 1
        while time.monotonic() < start + STALL_S:
            assert not claims_to_lead(release, leader)
            time.sleep(0.2)
        assert release.json(release.services[DIRECT], "/")["pod"] == leader
        assert_label_stayed(release, leader, start)
        assert ready_pods_since(release.watch.slices.history, DIRECT, start) == [{leader}]
    assert {each.pod for each in clients.attempts} == {leader}
    release.wait_settled()
    assert not release.status(leader)["label"]["held"]


@pytest.mark.long
def test_label_and_direct_route_are_removed_when_the_hold_ends(release: Release, faults: Faults) -> None:
    leader, start = release.wait_settled().name, time.monotonic()
    # The pods' liveness probe ends the stall after 25 seconds at the earliest, and an election would also end the hold.
    before_restart_s = HOLD_S + 8
    with faults.stalled(release.namespace, others(leader), AGENT):
        eventually(lambda: not leaders(release.pods) or not behind(release, DIRECT), "a removal", before_restart_s)
        assert time.monotonic() - start >= HOLD_S  # a busy machine can only make this time longer
        eventually(lambda: not leaders(release.pods), "no pod with the leader label")
        eventually(lambda: not behind(release, DIRECT) and not behind(release, "web"), "empty Services")
        assert not release.status(leader)["label"]["held"]
        assert release.pods[leader].ready
        assert {pod.restarts for pod in release.pods.values()} == {0}
    release.wait_settled()


# Slices as live state


@pytest.mark.parametrize("seconds", [SLICE_CHECK_S + 1, pytest.param(LABEL_CHECK_S + 3, marks=pytest.mark.long)])
def test_idle_agents_send_no_writes(release: Release, seconds: float) -> None:
    leader = release.wait_settled()
    eventually(
        lambda: release.get("configmap", f"{NAME}-bootstrap")["data"]["term"] == str(leader.term),
        "the bootstrap record to have the term, which is the last write after an election",
    )
    with counted_writes(release.namespace, NAME, leader.name) as count:
        time.sleep(seconds)
        assert release.wait_settled() == leader, "an election disturbed the test"
        assert count() == 0


@pytest.mark.parametrize(
    "damage",
    ["deletion", pytest.param("address", marks=pytest.mark.long), pytest.param("labels", marks=pytest.mark.long)],
)
def test_damaged_slice_of_the_direct_route_is_repaired(release: Release, figures: list[str], damage: str) -> None:
    leader, slices = release.wait_settled(), release.watch.slices
    intact, follower = slices.state[DIRECT_SLICE], release.pods[others(leader.name)[0]]
    labels = {
        "kubernetes.io/service-name": "another",
        "endpointslice.kubernetes.io/managed-by": "another",
        "velero.io/exclude-from-backup": None,
    }
    method, body = {
        "deletion": ("DELETE", None),
        "address": ("PATCH", {"endpoints": [{"addresses": [follower.address]}]}),
        "labels": ("PATCH", {"metadata": {"labels": labels}}),
    }[damage]
    path = f"/apis/discovery.k8s.io/v1/namespaces/{release.namespace}/endpointslices/{DIRECT_SLICE}"
    start = time.monotonic()
    assert release.access.api(method, path, body).status == 200

    def is_repaired() -> bool:
        later = [state.get(DIRECT_SLICE) for event, state in states(slices.history) if event.at > start]
        return any(each != intact for each in later) and later[-1] == intact

    eventually(is_repaired, "the repair of the slice", REPAIR_S)
    figures.append(f"direct route repaired after damage ({damage}): {time.monotonic() - start:.1f} s")
    assert release.wait_settled() == leader, "an election may have repaired the slice"


def test_slices_of_the_direct_route_and_the_bridge_are_excluded_from_backups(release: Release) -> None:
    release.wait_transferred(others(release.wait_settled().name)[0])  # a first election needs no bridge
    release.wait_settled()
    written = [each for _, state in states(release.watch.slices.history) for each in state.values() if each.by_agents]
    assert {DIRECT_SLICE, f"{NAME}-bridge-0-ipv4"} <= {each.name for each in written}
    assert {each.name for each in written if not each.excluded_from_backups} == set()


# An unready winner. This comes last, because it restarts containers.


def make_a_follower_win(release: Release, faults: Faults, holder: str) -> None:
    """Keep the holder out of the election that follows a restart of both followers.

    Each follower is frozen as soon as it has connected to the holder, before it can vote. Then the holder is frozen
    instead, until one of the followers leads.
    """
    followers = others(holder)
    starting = set(followers)

    def have_connected(frozen: ExitStack) -> bool:
        for name in starting.copy():
            with suppress(Unanswered):
                if holder in release.json(release.place(release.pods[name]), "/v1/status", 0.2)["connected"]:
                    frozen.enter_context(faults.stalled(release.namespace, [name], AGENT))
                    starting.remove(name)
        return not starting

    def has_winner() -> bool:
        return any(release.leader_state(release.pods[name]) for name in followers)

    with ExitStack() as frozen:
        eventually(lambda: have_connected(frozen), "the restarted followers to connect to the holder", every_s=0.02)
        with faults.stalled(release.namespace, [holder], AGENT):
            frozen.close()
            eventually(has_winner, "a restarted follower to win the election", every_s=0.01)


@pytest.mark.long
def test_restarted_unready_winner_hands_over_to_the_holder_and_the_label_stays(
    release: Release, example: WebExample, faults: Faults
) -> None:
    before = release.wait_settled()
    holder, followers = example.wait_routed_to_leader_only(), others(before.name)

    with ExitStack() as repairs:
        for name in followers:
            example.set_ready(name, False)
            repairs.callback(example.set_ready, name, True)
        eventually(lambda: not any(release.pods[name].ready for name in followers), "unready followers")
        start = time.monotonic()
        faults.killer(release.namespace, followers, AGENT)()
        wait_holding(release, holder)
        make_a_follower_win(release, faults, holder)
        eventually(lambda: release.pods[holder].term != str(before.term), "a later term on the holder's pod")
        assert release.wait_correctly_labelled().name == holder
        assert_label_stayed(release, holder, start)
        assert all(ready_pods_since(release.watch.slices.history, DIRECT, start))
