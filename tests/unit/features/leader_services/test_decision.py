import math
from copy import replace

import pytest

from raftq_k8s.features.leader_services.decision import (
    CALM_S,
    HIDDEN_S,
    PATIENCE_S,
    SEARCH_S,
    Absence,
    Decider,
    Empty,
    KeepRoute,
    LatestRoute,
    Lead,
    ObservedService,
)
from raftq_k8s.features.leader_services.probe_state import LOST_AFTER_S, TIMEOUT_S, Attempt
from raftq_k8s.features.leader_services.reason import Reason
from tests.support.kube.workload import pod

OLD, NEW, NEWER = pod("orders-5c-x"), pod("orders-7d-a"), pod("orders-7d-b")
ANSWERS, REFUSES, SILENT = Attempt.ANSWERED, Attempt.REFUSED, Attempt.SILENT
GONE = "answered before, and refuses now"


def uid(candidate):
    return candidate.pod.uid


def seen(leader, *listed, **fields):
    return ObservedService({uid(each): each for each in listed}, leader and uid(leader), **fields)


class Scene:
    """A leader Service whose pods are asked as the decider says."""

    def __init__(self, leader, ports, *, arrived=(), **fields):
        """`ports`: all listed pods, each with what its port shows. `arrived`: pods that were listed earlier."""
        self.decider = Decider()
        self.now = 0.0
        for count in range(1, len(arrived) + 1):
            self.decider.observe(seen(leader, *arrived[:count]), self.now)
        self.decider.observe(seen(leader, *(each for each, _ in ports), **fields), self.now)
        for each, port in ports:
            if port is GONE:
                self.shows(each, ANSWERS, REFUSES, REFUSES)
            else:
                self.shows(each, port)

    def shows(self, candidate, *results):
        for result in results:
            self.decider.probes.record_port(uid(candidate), result, self.now)
        closed_port = SILENT if results[-1] is SILENT else REFUSES
        self.decider.probes.record_closed_port(uid(candidate), closed_port, self.now)

    def decide(self, at=0.0, **elected):
        self.now = at
        return self.decider.decide(at, **elected)


def chosen(leader, ports, **fields):
    return Scene(leader, ports, **fields).decide()


def test_leader_that_works_stays():
    assert chosen(OLD, [(OLD, ANSWERS), (NEW, ANSWERS)], arrived=[OLD]) == KeepRoute()


def test_pod_whose_process_is_gone_is_replaced():
    assert chosen(OLD, [(OLD, GONE), (NEW, ANSWERS)]) == Lead(uid(NEW), Reason.PROCESS_GONE)


def test_pod_that_is_not_listed_any_more_is_replaced():
    assert chosen(OLD, [(NEW, ANSWERS)]) == Lead(uid(NEW), Reason.DELETED)


def test_draining_leader_stays_until_another_pod_answers():
    draining = pod("orders-5c-x", terminating=True)
    assert chosen(draining, [(draining, ANSWERS), (NEW, REFUSES)]) == KeepRoute()
    assert chosen(draining, [(draining, ANSWERS), (NEW, ANSWERS)]) == Lead(uid(NEW), Reason.TERMINATING)


def test_pod_that_refuses_connections_or_is_not_ready_does_not_become_leader():
    unready = pod("orders-7d-b", serving=False)
    assert chosen(None, [(NEW, REFUSES), (unready, ANSWERS)]) == KeepRoute()


def test_overloaded_pod_is_better_than_none():
    scene = Scene(OLD, [(NEW, SILENT)])
    scene.decider.probes.record_closed_port(uid(NEW), REFUSES, 0.0)
    assert scene.decide() == Lead(uid(NEW), Reason.DELETED)


def test_leader_that_is_down_stays_if_no_pod_can_take_over():
    scene = Scene(OLD, [(OLD, GONE), (NEW, REFUSES)])
    assert [scene.decide(at) for at in (0.0, PATIENCE_S)] == [KeepRoute(), KeepRoute()]


@pytest.mark.parametrize("leader", [None, pod("orders-5c-x", serving=False, terminating=True)])
def test_in_the_end_a_pod_leads_that_kubernetes_calls_ready(leader):
    """Its port may be one that the program has closed on purpose."""
    scene = Scene(OLD, [(NEW, GONE), (NEWER, GONE), *([(leader, GONE)] if leader else [])])
    assert scene.decide() == KeepRoute()
    assert scene.decide(PATIENCE_S).pod == uid(NEW)


def test_route_is_emptied_some_time_after_the_last_pod_is_gone():
    scene = Scene(OLD, [])
    assert [scene.decide(at) for at in (0.0, PATIENCE_S - 0.1, PATIENCE_S)] == [KeepRoute(), KeepRoute(), Empty()]


def test_route_is_emptied_some_time_after_its_pod_has_ended_though_it_is_listed():
    """Kubernetes lists some pods that have ended, and gives their addresses to others."""
    ended = pod("orders-5c-x", serving=False)
    scene = Scene(ended, [(ended, SILENT)])
    assert [scene.decide(at) for at in (0.0, PATIENCE_S)] == [KeepRoute(), Empty()]


@pytest.mark.parametrize("port", [ANSWERS, REFUSES, GONE])
def test_pod_that_is_not_ready_leads_while_something_is_heard_from_it(port):
    unready = pod("orders-5c-x", serving=False)
    scene = Scene(unready, [(unready, port)])
    assert [scene.decide(at) for at in (0.0, PATIENCE_S)] == [KeepRoute(), KeepRoute()]


def test_workload_that_appeared_last_comes_first():
    assert chosen(None, [(OLD, ANSWERS), (NEW, ANSWERS)], arrived=[OLD, NEW]).pod == uid(NEW)


def test_pod_that_is_listed_longest_comes_first_within_a_workload():
    assert chosen(None, [(NEW, ANSWERS), (NEWER, ANSWERS)], arrived=[NEWER, NEW]).pod == uid(NEWER)


def test_lowest_name_decides_if_nothing_else_does():
    assert chosen(None, [(NEWER, ANSWERS), (NEW, ANSWERS)]).pod == uid(NEW)


def test_pod_leads_again_whose_route_was_deleted():
    scene = Scene(NEWER, [(NEW, ANSWERS), (NEWER, ANSWERS)])
    scene.decider.observe(seen(None, NEW, NEWER), 0.0)
    assert scene.decide() == Lead(uid(NEWER), Reason.FIRST)


@pytest.mark.parametrize(
    "reason", [Reason.NOT_READY, Reason.NODE_LOST, Reason.UNREACHABLE, Reason.JOINED], ids=lambda reason: reason.name
)
def test_changes_by_opinion_are_rare(reason):
    unready = pod("orders-5c-x", serving=False)
    scene = Scene(NEW, [(unready, ANSWERS), (NEW, ANSWERS)])
    scene.decider.observe(seen(unready, unready, NEW, reason=str(reason)), 0.0)
    assert scene.decide(CALM_S - 0.1) == KeepRoute()
    assert scene.decide(CALM_S) == Lead(uid(NEW), Reason.NOT_READY)


def test_agent_that_was_cut_off_does_not_wait_again():
    """It sees a change late."""
    unready = pod("orders-5c-x", serving=False)
    scene = Scene(NEW, [(unready, ANSWERS), (NEW, ANSWERS)])
    scene.decider.observe(seen(unready, unready, NEW, reason=str(Reason.NODE_LOST), age_s=CALM_S), 0.0)
    assert scene.decide() == Lead(uid(NEW), Reason.NOT_READY)


@pytest.mark.parametrize("reason", [str(Reason.TERMINATING), "a newer code"], ids=["evidence", "unknown code"])
def test_opinion_counts_at_once_after_a_change_by_evidence(reason):
    """A node may be lost just after another one was drained."""
    unready = pod("orders-5c-x", serving=False)
    scene = Scene(NEW, [(unready, ANSWERS), (NEW, ANSWERS)])
    scene.decider.observe(seen(unready, unready, NEW, reason=reason), 0.0)
    assert scene.decide() == Lead(uid(NEW), Reason.NOT_READY)


def test_changes_by_evidence_are_not_limited():
    scene = Scene(NEW, [(OLD, GONE), (NEW, ANSWERS)])
    scene.decider.observe(seen(OLD, OLD, NEW, reason=str(Reason.NOT_READY)), 0.0)
    assert scene.decide() == Lead(uid(NEW), Reason.PROCESS_GONE)


def test_choice_of_the_workload_is_followed():
    scene = Scene(OLD, [(OLD, ANSWERS), (NEW, ANSWERS), (NEWER, ANSWERS)])
    assert scene.decide(elected={uid(NEW)}) == Lead(uid(NEW), Reason.FOLLOWED)
    assert scene.decide(elected={uid(NEW), uid(OLD)}) == KeepRoute()
    assert scene.decide(elected=()) == KeepRoute()
    assert scene.decide(elected={"uid-deleted"}) == KeepRoute()


def test_pod_is_joined_to_which_another_leader_service_was_led_later():
    pods = [(OLD, ANSWERS), (NEW, ANSWERS)]
    assert chosen(OLD, pods, written=5, latest=LatestRoute(uid(NEW), 6)) == Lead(uid(NEW), Reason.JOINED)
    assert chosen(OLD, pods, written=7, latest=LatestRoute(uid(NEW), 6)) == KeepRoute()
    elected = LatestRoute(uid(NEW), 6, is_elected=True)
    assert chosen(OLD, pods, written=7, latest=elected) == Lead(uid(NEW), Reason.JOINED)


def test_pod_that_refuses_is_not_joined():
    assert chosen(OLD, [(OLD, ANSWERS), (NEW, GONE)], latest=LatestRoute(uid(NEW), 6)) == KeepRoute()


def test_spares_are_ready_pods_that_do_not_lead():
    decider = Decider()
    decider.observe(seen(OLD, OLD, NEW, pod("orders-d", serving=False), pod("orders-e", terminating=True)), 0.0)
    assert (decider.leading, decider.spares()) == (OLD, [NEW])


def test_absence_begins_again_when_the_pod_is_listed_meanwhile():
    absence = Absence()
    assert absence.left_s("a", {"b"}, 0.0) == PATIENCE_S
    assert absence.left_s("a", {"a"}, 1.0) is None
    assert absence.left_s("a", {"b"}, 2.0) == PATIENCE_S
    assert absence.left_s("a", {"b"}, math.inf) == 0.0


def probe(decider, answer, seconds):
    """Attempts at ports in so much time, as Raft's leader makes them. `answer`: result by uid and `is_closed_port`."""
    now, count = 0.0, 0
    while now < seconds:
        for which in (decider.first_to_probe, decider.next_to_probe):
            for each in which(now):
                if decider.probes.needs_closed_port(each, now):
                    decider.probes.record_closed_port(each, answer(each, True), now)
                    count += 1
                decider.probes.record_port(each, answer(each, False), now)
                count += 1
        assert decider.decide(now) == KeepRoute()
        now += decider.probe_delay_s(now)
    return count


def workload(count, nodes="AB"):
    listed = [pod(f"orders-{n:02}", node=nodes[n % len(nodes)]) for n in range(count)]
    decider = Decider()
    decider.observe(seen(listed[0], *listed), 0.0)
    return decider


def test_pods_behind_a_firewall_are_hardly_asked():
    """A dropped attempt costs an entry in the connection table of a node for two minutes."""
    decider = workload(10)
    first = probe(decider, lambda uid, is_closed_port: SILENT, 100)
    assert first < 40
    assert decider.probe_delay_s(100.0) == HIDDEN_S


def test_silent_leader_is_asked_again_sooner():
    assert Scene(OLD, [(OLD, SILENT), (NEW, ANSWERS)]).decider.probe_delay_s(0.0) == SEARCH_S


@pytest.mark.parametrize("known_s", [0.0, 0.1], ids=["never asked", "asked before"])
@pytest.mark.parametrize("nodes", ["ABB", "AAB"], ids=["alone on its node", "with a spare"])
def test_lost_node_is_left_as_soon_as_its_silence_is_long_enough(nodes, known_s):
    """Attempts at the same time end together, with their timeout if one is silent."""
    decider, now = workload(3, nodes), 0.0
    probes = decider.probes
    probe(decider, lambda uid, is_closed_port: REFUSES if is_closed_port else ANSWERS, known_s)
    while now < PATIENCE_S:
        for which in (decider.first_to_probe, decider.next_to_probe):
            lost = {each: decider.seen.listed[each].node == "A" for each in which(now)}
            for each, is_lost in lost.items():
                if probes.needs_closed_port(each, now):
                    probes.record_closed_port(each, SILENT if is_lost else REFUSES, now)
                probes.record_port(each, SILENT if is_lost else ANSWERS, now)
            now += TIMEOUT_S if any(lost.values()) else 0.001
        if (decided := decider.decide(now)) != KeepRoute():
            break
        now += decider.probe_delay_s(now)
    assert (decided.reason, decider.seen.listed[decided.pod].node) == (Reason.NODE_LOST, "B")
    assert LOST_AFTER_S <= now < LOST_AFTER_S + 0.02


def test_leader_is_not_asked_without_a_rest_if_attempts_fail_at_once():
    """As they do if a router says that it cannot be reached."""
    scene = Scene(OLD, [(OLD, SILENT), (NEW, ANSWERS)])
    scene.now = LOST_AFTER_S - TIMEOUT_S + 0.05
    assert scene.decider.probe_delay_s(scene.now) == 0.0
    scene.shows(OLD, SILENT)
    assert scene.decider.probe_delay_s(scene.now) == SEARCH_S


def test_agent_that_was_cut_off_does_not_take_a_lost_node_for_a_firewall():
    """It heard no pod in its last moments as Raft's leader, and is elected again when another node is lost."""
    scene = Scene(OLD, [(OLD, ANSWERS), (NEW, ANSWERS)])
    scene.decider.lead_in(1)
    scene.shows(OLD, SILENT)
    scene.shows(NEW, SILENT)
    scene.now = 27.0
    scene.decider.lead_in(4)
    scene.shows(OLD, SILENT)
    assert scene.decider.next_to_probe(27.0) == [uid(NEW)]
    scene.shows(NEW, ANSWERS)
    assert scene.decide(27.1) == KeepRoute()
    scene.decider.lead_in(4)
    assert scene.decide(28.0) == Lead(uid(NEW), Reason.NODE_LOST)


def test_pod_behind_a_proxy_is_asked_once_a_second():
    assert probe(workload(3), lambda uid, is_closed_port: ANSWERS, 100) <= 102


def test_leader_that_answers_is_asked_alone():
    decider = workload(3)
    probe(decider, lambda uid, is_closed_port: REFUSES if is_closed_port else ANSWERS, 10)
    assert [decider.probes.probed_at(f"uid-orders-{n:02}") is None for n in range(3)] == [False, True, True]


def test_all_pods_of_a_large_workload_are_asked_in_turn_whether_they_were_elected():
    decider = workload(40)
    rounds = [decider.pods_to_poll() for _ in range(3)]
    assert {len(each) for each in rounds} == {16}
    assert set().union(*rounds) == decider.seen.listed.keys()
    assert all("uid-orders-00" in each for each in rounds), "the leader is asked each time"


def test_some_pods_of_each_node_are_asked_if_there_are_many():
    """All pods of one node may be lost together."""
    listed = [pod(f"orders-{n:02}", node="A" if n < 20 else "B") for n in range(22)]
    assert {uid(listed[20]), uid(listed[21])} <= set(Decider().spread(listed))


def test_leader_is_introduced_to_an_agent_that_does_not_lead():
    decider = workload(2)
    assert decider.warm_up_targets(0.0) == ["uid-orders-00"]
    decider.probes.record_port("uid-orders-00", ANSWERS, 0.0)
    assert decider.warm_up_targets(0.0) == []


def test_pod_without_a_tcp_port_is_believed_to_work():
    silent = replace(OLD, ports=())
    decider = Decider()
    decider.observe(seen(silent, silent, NEW), 0.0)
    assert decider.works(0.0)
    assert decider.next_to_probe(0.0) == []
