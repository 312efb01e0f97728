"""A model of a leader Service: whatever happens, it leads to one listed pod, and soon to one that works.

The real `Decider`, with its probe results, and the real `next_writes` run for several agents against a model of
Kubernetes. Random histories decide about everything else: programs crash and hang, pods drain, nodes are lost with the
agents on them, firewalls come and go, and a deposed leader of Raft goes on writing for a while. Three kinds of
readers see every change of the EndpointSlice, and must always agree on the pod.

By hand, for many histories:

    .venv/bin/python tests/unit/features/leader_services/test_model.py 10000
"""

import random
import sys
from collections import Counter
from copy import replace

import pytest

from raftq_k8s.controllers.pod_model import LeaderAnnotations
from raftq_k8s.features.leader_services import decision, probe_state
from raftq_k8s.features.leader_services.decision import Decider, KeepRoute, ObservedService, Rank
from raftq_k8s.features.leader_services.probe_state import Attempt, PortState
from raftq_k8s.features.leader_services.route import (
    REASON_ANNOTATION,
    SINCE_ANNOTATION,
    Author,
    DesiredRoute,
    RouteChange,
    next_writes,
    routed_pod,
)
from raftq_k8s.kube.objects import EndpointSlice, ObjectMeta
from raftq_k8s.kube.slice_writes import CreateSlice
from tests.support.kube.route_readers import RouteReaders
from tests.support.kube.workload import HTTP, pod

pytestmark = pytest.mark.slow

SERVICE, SLICE = "orders-leader", "orders-leader-raftq-ipv4"
STEP_S = 0.25
LENGTH_S = 150.0
LONGEST_GAP_S = 15.0
NODE_NOTICED_S = 50.0
"""Time after which Kubernetes calls the pods of a lost node unready."""
ENDED_S = 10.0
"""Time after which no route may lead to a pod that has ended."""
HANG_NOTICED_S = 3.0
"""Time after which a readiness probe fails if the program hangs. Only the probe can tell that from a short overload."""


class Api:
    """One EndpointSlice with optimistic concurrency."""

    def __init__(self):
        self.slice = None
        self.readers = RouteReaders(SERVICE)
        self._version = 0

    def store(self, changed):
        self.slice = changed
        self.readers.show(changed)

    def _next(self):
        self._version += 1
        return str(self._version)

    def is_current(self, write):
        """Whether the slice is still as it was when the write was decided."""
        decided = write.patch()["metadata"]
        meta = self.slice.metadata if self.slice is not None else None
        return meta is not None and (decided["uid"], decided["resourceVersion"]) == (meta.uid, meta.resource_version)

    def carry_out(self, write):
        """Whether it replaced the endpoints."""
        if isinstance(write, CreateSlice):
            if self.slice is None:
                self.store(EndpointSlice(ObjectMeta(write.name, f"uid-{self._next()}", self._next())))
            return False
        if not self.is_current(write):
            return False
        patch = write.patch()
        meta = self.slice.metadata if self.slice is not None else ObjectMeta(SLICE, f"uid-{self._next()}", "")
        annotations = patch["metadata"]["annotations"]
        assert LeaderAnnotations.of(meta).term <= int(annotations["raftq.io/term"]), "a newer leader was overruled"
        changed = EndpointSlice(
            replace(meta, resource_version=self._next(), annotations=annotations),
            endpoints=patch["endpoints"],
            ports=patch.get("ports", ()),
        )
        self.store(changed)
        return True

    def leader(self):
        return routed_pod([self.slice] if self.slice is not None else [])


class Pod:
    def __init__(self, name, node, now):
        self.name, self.node = name, node
        self.listens, self.hangs = False, False
        self.starts_at, self.listens_since, self.failing_since = now + 1.0, now, now
        self.serving, self.gone_at, self.ended_at = False, None, None

    def listed(self):
        return pod(self.name, serving=self.serving, terminating=self.gone_at is not None, node=self.node)


class Agent:
    def __init__(self, node):
        self.node, self.decider = node, Decider()
        self.listed, self.next_round = None, 0.0


class World:
    """One random history."""

    def __init__(self, seed, network):
        """`network`: what stands between agents and pods, see `attempt`."""
        self.random, self.network = random.Random(seed), network
        self.now, self.api, self.log = 0.0, Api(), []
        self.pods, self.count, self.lost = {}, 0, {}
        self.agents = [Agent(node) for node in "ABC"]
        self.term, self.leader, self.deposed, self.elected_at = 1, self.agents[0], None, 0.0
        for _ in range(self.random.choice([2, 3, 3, 4])):
            self.start_pod()

    def note(self, *what):
        self.log.append(f"{self.now:6.2f} " + " ".join(map(str, what)))

    # ------------------------------------------------------------------------------------------------------- Kubernetes

    def start_pod(self):
        self.count += 1
        created = Pod(f"w{self.count // 4}-{self.count}", self.random.choice(sorted({*"ABC"} - {*self.lost})), self.now)
        self.pods[f"uid-{created.name}"] = created
        self.note("start", created.name, "on", created.node)

    def pass_time(self):
        self.now += STEP_S
        for uid, each in list(self.pods.items()):
            if each.ended_at is not None:
                each.serving = False
                continue
            if each.node in self.lost:
                each.serving = each.serving and self.now - self.lost[each.node] < NODE_NOTICED_S
                continue
            if not each.listens and self.now >= each.starts_at:
                each.listens, each.listens_since = True, self.now
            if each.listens and not each.hangs:
                each.failing_since = self.now
                each.serving = each.serving or self.now - each.listens_since >= 1.0
            elif self.now - each.failing_since >= (HANG_NOTICED_S if each.hangs else 1.5):
                each.serving = False
            if each.gone_at is not None and self.now >= each.gone_at:
                del self.pods[uid]
                if self.api.leader() == uid:
                    self.api.store(None)  # its owner is gone

    def works(self, uid):
        each = self.pods.get(uid)
        return each is not None and each.listens and not each.hangs and each.node not in self.lost and not each.ended_at

    # ----------------------------------------------------------------------------------------------------------- faults

    def fail(self):
        alive = [
            each
            for each in self.pods.values()
            if each.node not in self.lost and each.gone_at is None and each.ended_at is None
        ]
        events = [self.crash, self.crash, self.hang, self.lose_node, self.drain, self.end]
        event = self.random.choice([*events, self.elect, self.restart_agent, self.grow])
        event(alive)
        if self.lost and self.random.random() < 0.3:
            node = self.random.choice(sorted(self.lost))
            del self.lost[node]
            self.note("node is back", node)

    def crash(self, alive):
        if alive:
            each = self.random.choice(alive)
            each.listens, each.hangs, each.starts_at = False, False, self.now + self.random.choice([1, 5, 20])
            self.note("crash", each.name)

    def hang(self, alive):
        if alive:
            each = self.random.choice(alive)
            each.hangs = not each.hangs
            self.note("hangs" if each.hangs else "recovers", each.name)

    def lose_node(self, alive):
        nodes = sorted({each.node for each in alive})
        if len(nodes) > 1 and not self.lost:  # else there is no quorum
            node = self.random.choice(nodes)
            self.lost[node] = self.now
            self.note("node is lost", node)
            if self.leader.node == node:
                self.ask_while_cut_off(self.leader)
                self.elect(alive)

    def ask_while_cut_off(self, agent):
        """Its last round as Raft's leader: only the pods of its own node are heard."""
        lost, self.lost = self.lost, {node: self.now for node in "ABC" if node != agent.node}
        self.probe(agent.decider, agent.decider.first_to_probe(self.now))
        self.probe(agent.decider, agent.decider.next_to_probe(self.now))
        self.lost = lost

    def drain(self, alive):
        if alive:
            each = self.random.choice(alive)
            each.gone_at = self.now + self.random.choice([0.5, 3, 30])
            if self.random.random() < 0.5:  # it ends at once
                each.listens, each.starts_at = False, self.now + LENGTH_S
            self.note("drain", each.name, "until", each.gone_at)
            self.start_pod()

    def end(self, alive):
        """Kubernetes goes on listing the pod, and may give its address to another one."""
        if alive:
            each = self.random.choice(alive)
            each.ended_at = self.now
            self.note("ends for good", each.name)
            self.start_pod()

    def elect(self, alive):
        self.deposed, self.term, self.elected_at = (self.leader, self.term), self.term + 1, self.now
        self.leader = self.random.choice([each for each in self.agents if each.node not in self.lost])
        self.note("Raft elects the agent on", self.leader.node)

    def restart_agent(self, alive):
        number = self.random.randrange(3)
        was_leader, self.agents[number] = self.leader is self.agents[number], Agent("ABC"[number])
        self.note("agent restarts on", "ABC"[number])
        if was_leader:
            self.elect(alive)

    def grow(self, alive):
        if len(self.pods) < 6:
            self.start_pod()

    # ----------------------------------------------------------------------------------------------------------- agents

    def attempt(self, uid, *, is_closed_port):
        each = self.pods.get(uid)
        if each is None or each.node in self.lost or each.ended_at is not None or self.network == "firewall":
            return Attempt.SILENT
        if self.network == "mesh":
            return Attempt.ANSWERED
        if is_closed_port:
            return Attempt.SILENT if self.network == "policy" else Attempt.REFUSED
        if each.hangs:
            return Attempt.SILENT
        return Attempt.ANSWERED if each.listens else Attempt.REFUSED

    def probe(self, decider, uids):
        probes = decider.probes
        for uid in uids:
            if probes.needs_closed_port(uid, self.now):
                probes.record_closed_port(uid, self.attempt(uid, is_closed_port=True), self.now)
            result = self.attempt(uid, is_closed_port=False)
            probes.record_port(uid, result, self.now)
            if result is Attempt.REFUSED and probes.state(uid, self.now) is PortState.ANSWERS:
                probes.record_port(uid, result, self.now)

    def observe(self, decider):
        annotations = self.api.slice.metadata.annotations if self.api.slice is not None else {}
        listed = {uid: each.listed() for uid, each in self.pods.items()}
        age_s = self.now - float(annotations.get(SINCE_ANNOTATION, self.now))
        decider.observe(ObservedService(listed, self.api.leader(), annotations.get(REASON_ANNOTATION), age_s), self.now)

    def lead(self, agent, term):
        """One round of Raft's leader, like `ServiceController`."""
        decider = agent.decider
        decider.lead_in(term)
        self.probe(decider, decider.first_to_probe(self.now))
        self.probe(decider, decider.next_to_probe(self.now))
        decided = decider.decide(self.now)
        if not isinstance(decided, KeepRoute) and self.random.random() < 0.9:  # else the API is busy
            to, observed = decider.target(decided), self.api.slice
            reason = getattr(decided, "reason", None)
            self.observe(decider)
            if decider.target(decider.decide(self.now)) == to:
                self.write(decider.seen.listed.get(to), reason, term, observed)
        agent.next_round = self.now + decider.probe_delay_s(self.now)

    def write(self, candidate, reason, term, observed):
        author = Author("here/raftq", LeaderAnnotations(term, "c"))
        for _ in range(2):  # create, write
            slices = {SLICE: observed} if observed is not None else {}
            route, change = DesiredRoute(candidate, (HTTP,)), RouteChange(reason, str(self.now))
            for write in next_writes(SERVICE, slices, ["IPv4"], route, author, change):
                if self.api.carry_out(write):
                    works = "works" if self.works(self.api.leader()) else "does not work"
                    self.note("LEADS TO", candidate and candidate.pod.name, f"({reason}), which {works}")
            if observed is not None:
                return
            observed = self.api.slice

    def agents_act(self):
        for agent in self.agents:
            if agent.node in self.lost:
                continue
            shown = {uid: each.listed() for uid, each in self.pods.items()}, self.api.leader()
            is_changed, agent.listed = shown != agent.listed, shown
            if is_changed:
                self.observe(agent.decider)
            if (
                agent is self.leader
                and self.now >= self.elected_at + 1.0
                and (is_changed or self.now >= agent.next_round)
            ):
                self.lead(agent, self.term)
            elif self.deposed is not None and agent is self.deposed[0] and self.now < self.elected_at + 1.0:
                self.lead(*self.deposed)
            elif is_changed:
                self.probe(agent.decider, agent.decider.warm_up_targets(self.now))

    # ---------------------------------------------------------------------------------------------------------- history

    def run(self):
        """Longest time without a working leader while a ready pod works."""
        longest, good_at, next_event = 0.0, 0.0, 15.0
        while self.now < LENGTH_S:
            self.pass_time()
            if next_event <= self.now < LENGTH_S - NODE_NOTICED_S:
                self.fail()
                next_event = self.now + self.random.choice([0.5, 2, 12, 25, 40])
            self.agents_act()
            assert self.api.slice is None or len(self.api.slice.endpoints or ()) <= 1
            assert self.api.readers.pods() == {self.api.leader()} - {None}
            leader = self.pods.get(self.api.leader())
            assert leader is None or leader.ended_at is None or self.now - leader.ended_at < ENDED_S, "\n".join(
                self.log
            )
            has_spare = any(
                self.works(uid) and each.serving and each.gone_at is None for uid, each in self.pods.items()
            )
            if self.works(self.api.leader()) or not has_spare:
                good_at = self.now
            longest = max(longest, self.now - good_at)
        return longest


NETWORKS = {"open": LONGEST_GAP_S, "mesh": LONGEST_GAP_S, "policy": LONGEST_GAP_S, "firewall": NODE_NOTICED_S + 15.0}
"""Longest time without a working leader by what stands between agents and pods. A firewall that drops every attempt
leaves only what Kubernetes notices."""

SHORT_SEARCH = range(10)


def search(network, seeds):
    for seed in seeds:
        world = World(seed, network)
        gap = world.run()
        assert gap <= NETWORKS[network], f"{network}, seed {seed}: {gap} s\n" + "\n".join(world.log)


def race(seed):
    """Leaders of Raft, old and new, want different pods, and their writes arrive late and in any order."""
    rng, api, late = random.Random(seed), Api(), []
    caches = {1: None}
    for _ in range(60):
        term = rng.choice(sorted(caches)[-3:])
        match rng.choice(["elect", "observe", "observe", "write", "write", "arrive", "arrive"]):
            case "elect":
                caches[len(caches) + 1] = None
            case "observe":
                caches[term] = api.slice
            case "write":
                observed = {SLICE: caches[term]} if caches[term] is not None else {}
                route, author = (
                    DesiredRoute(pod(rng.choice("ab")), (HTTP,)),
                    Author("here/raftq", LeaderAnnotations(term, "c")),
                )
                late += next_writes(SERVICE, observed, ["IPv4"], route, author)
            case "arrive" if late:
                api.carry_out(late.pop(rng.randrange(len(late))))


def test_deposed_leader_never_overrules_a_newer_one():
    for seed in range(500):
        race(seed)


@pytest.mark.parametrize(
    ("rule", "broken"),
    [
        ("newer terms stay", (LeaderAnnotations, "win_over", lambda self, leader: False)),
        ("writes are conditional", (Api, "is_current", lambda self, write: self.slice is not None)),
    ],
)
def test_race_notices_a_missing_rule(monkeypatch, rule, broken):
    monkeypatch.setattr(*broken)
    with pytest.raises(AssertionError):
        test_deposed_leader_never_overrules_a_newer_one()


@pytest.mark.parametrize("network", NETWORKS)
def test_working_pod_leads_soon(network):
    search(network, SHORT_SEARCH)


@pytest.mark.long
@pytest.mark.parametrize("network", NETWORKS)
def test_working_pod_leads_soon_in_many_histories(network):
    search(network, range(SHORT_SEARCH.stop, 500))


@pytest.mark.parametrize(
    ("rule", "broken"),
    [
        ("a process that is gone is replaced", (decision, "rank", lambda candidate, port, leads: Rank.WORKS)),
        ("a lost node is noticed", (probe_state, "LOST_AFTER_S", 100.0)),
    ],
)
def test_model_notices_a_missing_rule(monkeypatch, rule, broken):
    monkeypatch.setattr(*broken)
    with pytest.raises(AssertionError):
        search("open", SHORT_SEARCH)


if __name__ == "__main__":
    for each, limit in NETWORKS.items():
        gaps = Counter[int]()
        for number in range(int(sys.argv[1])):
            found = World(number, each)
            if (seconds := found.run()) > limit:
                print(f"seed {number}: {seconds} s", *found.log, sep="\n  ")
            gaps[int(seconds)] += 1
        print(f"{each}: longest gap {max(gaps)} s; histories by seconds:", dict(sorted(gaps.items())), flush=True)
