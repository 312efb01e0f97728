"""The scenarios of `make soak-routing`.

Each begins with three healthy members, and injects one or more overlapping faults. The soak then keeps those faults
until the Service has recovered, and repairs them.
"""

import random
import time
from collections.abc import Callable, Iterator, Sequence

from tests.soak.outage_history import Sample
from tests.soak.routing_scene import RoutingScene
from tests.support.cluster.raftq_release import MEMBERS
from tests.support.cluster.web_example import AGENT, CONTAINER, HOLD_S
from tests.support.waiting import eventually

Scenario = Callable[[RoutingScene], None]

MAX_REPLICAS = 5
_ROUTE_CHANGE_S = 3.0
"""Time for a change of a pod's readiness to reach kube-proxy."""
_HOLD_OVERTIME_S = 5.0
"""Time for the leader to notice the loss of its quorum, and to remove its label after the hold. The stall must end
before the liveness probe restarts the agents, which takes at least 25 seconds."""
_FULL_HANDOVER_S = 4.0
"""Time for a leader with a full volume to hand over. It needs about 2 seconds on an idle machine."""


def unready_followers(scene: RoutingScene) -> None:
    scene.make_unready(*scene.roles()[1:])


def unready_leader(scene: RoutingScene) -> None:
    scene.avoid_back_off()
    scene.make_unready(scene.roles()[0])


def unready_leader_and_follower(scene: RoutingScene) -> None:
    scene.avoid_back_off()
    leader, follower, _ = scene.roles()
    scene.make_unready(follower)
    scene.make_unready(leader)


def unready_all_then_one_recovers(scene: RoutingScene) -> None:
    scene.avoid_back_off()
    leader, *followers = scene.roles()
    scene.make_unready(*followers)
    scene.make_unready(leader)
    scene.make_ready(followers[0])


def unready_leaders_in_turn(scene: RoutingScene) -> None:
    """Cause the shortest back-off, to check that the handover follows when it ends."""
    scene.avoid_back_off(reset=True)
    scene.make_unready(scene.roles()[0])
    scene.hold()
    scene.make_unready(scene.roles()[0])


def short_failures_then_unready(scene: RoutingScene) -> None:
    """Check that failures which end during the back-off, and so cause no handover, do not lengthen it."""
    scene.avoid_back_off(reset=True)
    for _ in range(3):
        leader = scene.roles()[0]
        scene.make_unready(leader)
        scene.make_ready(leader)
        scene.hold()
    scene.make_unready(scene.roles()[0])


def freeze_leader_application(scene: RoutingScene) -> None:
    scene.avoid_back_off()
    scene.freeze_application(scene.roles()[0])


def transfer_to_unready(scene: RoutingScene) -> None:
    """Make an unready pod the leader, as an election can. Only the previous leader is fit."""
    _, *followers = scene.roles()
    scene.make_unready(*followers)
    scene.transfer(followers[0])


def transfer_twice_to_unready(scene: RoutingScene) -> None:
    _, healthy, unready = scene.roles()
    scene.make_unready(unready)
    scene.transfer(healthy)
    scene.hold()
    scene.transfer(unready)


def relabel_leader(scene: RoutingScene) -> None:
    leader, term = scene.roles()[0], scene.term()
    scene.relabel(leader)
    scene.hold()
    _assert_handed_over(scene, leader, "pod-not-selected", term)


def transfer_to_relabelled(scene: RoutingScene) -> None:
    """Make a pod that no Service selects the leader, as an election can."""
    follower, term = scene.roles()[1], scene.term()
    scene.relabel(follower)
    scene.transfer(follower)
    scene.hold()
    _assert_handed_over(scene, follower, "pod-not-selected", term)


def relabel_follower_of_unready(scene: RoutingScene) -> None:
    scene.avoid_back_off()
    (leader, follower, _), term = scene.roles(), scene.term()
    scene.relabel(follower)
    scene.make_unready(leader)
    scene.hold()
    _assert_not_chosen(scene, follower, term)


def relabel_follower_of_deleted(scene: RoutingScene) -> None:
    (leader, follower, _), term = scene.roles(), scene.term()
    scene.relabel(follower)
    scene.delete(leader)
    eventually(lambda: scene.term() > term, "a new leader")
    scene.hold()
    _assert_not_chosen(scene, follower, term)


def full_leader(scene: RoutingScene) -> None:
    scene.avoid_back_off()
    _fill_leader_until_handover(scene)


def full_leader_beside_unready(scene: RoutingScene) -> None:
    scene.avoid_back_off()
    follower, term = scene.roles()[1], scene.term()
    scene.make_unready(follower)
    _fill_leader_until_handover(scene)
    _assert_not_chosen(scene, follower, term)


def full_leader_during_back_off(scene: RoutingScene) -> None:
    scene.avoid_back_off(reset=True)
    scene.make_unready(scene.roles()[0])
    scene.hold()
    _fill_leader_until_handover(scene)


def _fill_leader_until_handover(scene: RoutingScene) -> None:
    """Check that the leader hands over as soon as the back-off allows, and that no connection fails until then."""
    leader, term, start = scene.roles()[0], scene.term(), time.monotonic()
    scene.fill_volume(leader)
    within_s = scene.back_off_left_s() + _FULL_HANDOVER_S
    eventually(lambda: scene.leader_changes(leader, term), f"{leader} to hand over", within_s)
    handed_over_at = time.monotonic()
    scene.hold()
    _assert_handed_over(scene, leader, "disk-full", term)
    _assert_answered(scene.samples_between(start, handed_over_at))


def full_leader_without_successor(scene: RoutingScene) -> None:
    """Check that the leader keeps serving if one follower's volume is full too, and the other follower is unready."""
    scene.avoid_back_off()
    (leader, full, unready), term = scene.roles(), scene.term()
    scene.make_unready(unready)
    start = time.monotonic()
    scene.fill_volume(full)
    scene.fill_volume(leader)
    time.sleep(_FULL_HANDOVER_S)
    scene.hold()
    _assert_not_chosen(scene, full, term)
    _assert_not_chosen(scene, unready, term)
    _assert_answered(scene.samples_between(start, time.monotonic()))


def full_follower_of_unready(scene: RoutingScene) -> None:
    scene.avoid_back_off()
    (leader, follower, _), term = scene.roles(), scene.term()
    scene.fill_volume(follower)
    scene.make_unready(leader)
    scene.hold()
    _assert_not_chosen(scene, follower, term)


def full_follower_as_last_resort(scene: RoutingScene) -> None:
    """Leave only a pod with a full volume Ready."""
    scene.avoid_back_off()
    leader, full, unready = scene.roles()
    scene.fill_volume(full)
    scene.make_unready(unready)
    scene.make_unready(leader)


def _assert_handed_over(scene: RoutingScene, pod: str, cause: str, after_term: int) -> None:
    causes = [each.get("cause") for each in scene.leader_changes(pod, after_term) if each["from"] == pod]
    assert cause in causes, f"{pod} did not hand over with the cause {cause} (its handovers: {causes})"


def _assert_not_chosen(scene: RoutingScene, pod: str, after_term: int) -> None:
    """Check that no leader transferred its leadership to a pod. The pod may still win an ordinary election."""
    changes = scene.leader_changes(pod, after_term)
    choosers = [each["from"] for each in changes if (each["to"], each["reason"]) == (pod, "transfer")]
    assert not choosers, f"{choosers[0]} chose {pod} as its successor, although a better pod could serve"


def _assert_answered(samples: Sequence[Sample]) -> None:
    failed = [each.at - samples[0].at for each in samples if each.answered_by is None]
    assert not failed, f"{len(failed)} connections failed, from {failed[0]:.1f} to {failed[-1]:.1f} s after the fault"


def kill_leader_application(scene: RoutingScene) -> None:
    scene.avoid_back_off()
    scene.avoid_restart_delay(CONTAINER)
    scene.kill(scene.roles()[0], CONTAINER)


def kill_leader(scene: RoutingScene) -> None:
    scene.avoid_restart_delay(AGENT)
    scene.kill(scene.roles()[0], AGENT)


def kill_leader_beside_unready(scene: RoutingScene) -> None:
    scene.avoid_restart_delay(AGENT)
    leader, follower, _ = scene.roles()
    scene.make_unready(follower)
    scene.kill(leader, AGENT)


def stall_followers_briefly(scene: RoutingScene) -> None:
    _stall_within_hold(scene, seconds=4.0)


def stall_followers_until_unready(scene: RoutingScene) -> None:
    """Stall for so long that the followers' readiness probes fail. An unready pod may then win the election."""
    _stall_within_hold(scene, seconds=10.0)


def _stall_within_hold(scene: RoutingScene, seconds: float) -> None:
    """Check that no connection fails, neither during the stall nor during the election that follows it."""
    start = time.monotonic()
    with scene.stalled(*scene.roles()[1:]):
        time.sleep(seconds)
    scene.hold()
    scene.repair()
    _assert_held(scene.samples_between(start, time.monotonic() + _ROUTE_CHANGE_S))


def stall_followers_beyond_hold(scene: RoutingScene) -> None:
    leader, *followers = scene.roles()
    start = time.monotonic()
    with scene.stalled(*followers):
        what = "the label to be removed after the hold"
        eventually(lambda: scene.release.pods[leader].role != "leader", what, HOLD_S + _HOLD_OVERTIME_S)
        held_s = time.monotonic() - start
    assert held_s >= HOLD_S, f"the label was removed after only {held_s:.1f} s"
    _assert_held(scene.samples_between(start, start + HOLD_S))


def _assert_held(samples: Sequence[Sample]) -> None:
    _assert_answered(samples)
    assert not all(each.served for each in samples), "the application was never told that it no longer leads"


def evict_leader(scene: RoutingScene) -> None:
    scene.evict(scene.roles()[0])


def evict_follower_of_unready_leader(scene: RoutingScene) -> None:
    scene.avoid_back_off()
    leader, follower, _ = scene.roles()
    scene.evict(follower)
    scene.make_unready(leader)


def evict_unready_leader(scene: RoutingScene) -> None:
    leader = scene.roles()[0]
    scene.make_unready(leader)
    scene.evict(leader)


def evict_unready_followers(scene: RoutingScene) -> None:
    """Drain two nodes at once. This needs its own check, because an outage without a quorum is not counted."""
    _, *followers = scene.roles()
    scene.make_unready(*followers)
    evicted = [pod for pod in followers if scene.try_to_evict(pod)]
    assert evicted != followers, "the PodDisruptionBudget allowed the eviction of two of three voters"


def delete_leader_beside_unready(scene: RoutingScene) -> None:
    leader, follower, _ = scene.roles()
    scene.make_unready(follower)
    scene.delete(leader)


def rollout(scene: RoutingScene) -> None:
    scene.roll_out()


def rollout_repairs_unready(scene: RoutingScene) -> None:
    """Break the pod that the rollout replaces last."""
    scene.avoid_back_off()
    scene.make_unready(MEMBERS[0])
    scene.hold()
    scene.roll_out()


def release_that_is_never_ready(scene: RoutingScene) -> None:
    scene.transfer(scene.release_broken("extraContainers[0].readinessProbe.httpGet.path=/missing"))


def release_that_crashes(scene: RoutingScene) -> None:
    scene.release_broken("extraContainers[0].command[1]=/app/missing.py")
    scene.kill(scene.roles()[0], AGENT)


def scale_up_and_remove_leader(scene: RoutingScene) -> None:
    scene.scale(scene.rng.choice([4, MAX_REPLICAS]))
    scene.transfer(scene.release.members[-1])
    scene.hold()
    scene.scale(len(MEMBERS))


def scale_down_and_up(scene: RoutingScene) -> None:
    scene.scale(2)
    scene.scale(len(MEMBERS))


def api_lost_by_unready_leader(scene: RoutingScene) -> None:
    """Have Kubernetes mark the leader's pod at once, which the leader cannot see."""
    leader = scene.roles()[0]
    scene.cut_pod_from_api(leader)
    scene.make_unready(leader)


def api_lost_by_follower_of_evicted(scene: RoutingScene) -> None:
    leader, follower, _ = scene.roles()
    scene.cut_pod_from_api(follower)
    scene.evict(leader)


def api_lost_by_leader_node(scene: RoutingScene) -> None:
    scene.cut_node_from_api(scene.roles()[0])
    time.sleep(_ROUTE_CHANGE_S)


ROUNDS: dict[Scenario, int] = {
    unready_followers: 4,
    unready_leader: 3,
    unready_leader_and_follower: 4,
    unready_all_then_one_recovers: 3,
    unready_leaders_in_turn: 1,
    short_failures_then_unready: 1,
    freeze_leader_application: 2,
    transfer_to_unready: 11,
    transfer_twice_to_unready: 4,
    relabel_leader: 4,
    transfer_to_relabelled: 3,
    relabel_follower_of_unready: 2,
    relabel_follower_of_deleted: 2,
    full_leader: 2,
    full_leader_beside_unready: 2,
    full_leader_during_back_off: 1,
    full_leader_without_successor: 3,
    full_follower_of_unready: 2,
    full_follower_as_last_resort: 2,
    kill_leader_application: 3,
    kill_leader: 3,
    kill_leader_beside_unready: 7,
    stall_followers_briefly: 2,
    stall_followers_until_unready: 2,
    stall_followers_beyond_hold: 1,
    evict_leader: 3,
    evict_follower_of_unready_leader: 3,
    evict_unready_leader: 4,
    evict_unready_followers: 4,
    delete_leader_beside_unready: 4,
    rollout: 2,
    rollout_repairs_unready: 2,
    release_that_is_never_ready: 2,
    release_that_crashes: 2,
    scale_up_and_remove_leader: 2,
    scale_down_and_up: 2,
    api_lost_by_unready_leader: 2,
    api_lost_by_follower_of_evicted: 2,
    api_lost_by_leader_node: 2,
}
"""How often each scenario occurs in about 200 events. The slow ones are rare."""


def schedule(scenarios: Sequence[Scenario], rng: random.Random) -> Iterator[Scenario]:
    """Yield the scenarios in random order, without end. Each occurs once before any repeats."""
    repeats = [scenario for scenario in scenarios for _ in range(ROUNDS[scenario] - 1)]
    while True:
        yield from rng.sample(scenarios, len(scenarios))
        yield from rng.sample(repeats, len(repeats))
