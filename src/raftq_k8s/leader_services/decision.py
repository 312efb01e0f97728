"""Which pod a leader Service leads to: every rule by which it moves from one pod to another.

A `Decider` is told what the API shows (`look`) and what the ports of the pods have shown (`evidence`), names the pods
to ask, and decides. It has no clock and sends nothing: `service_controller.py` carries out what it says, and so does
`tests/unit/leader_services/test_model.py`, which searches for histories in which no working pod leads.

Each listed pod has a rank:

 1. *Works*: it is ready and does not terminate, and its port answers or cannot be asked; for the pod that leads
    already, it is enough that the port does not refuse.
 2. *Drains*: it terminates, but still serves.
 3. *Unproven*: all others. It starts, or is not ready, or its port does not answer.
 4. *Down*: its process is gone or its node is lost, until its port answers again.

Rules, in this order:

 1. *Only pods that are there lead* (`present`). The address of one that is gone may already belong to a pod of another
    namespace. So an address is removed when its pod has not been there for `PATIENCE_S`: by Raft's leader, and without
    one by any agent (`Absence`), also if the definition of the Service has become invalid.
 2. *A workload that elects its own leader is followed.* If it names several pods or none, the last one stays.
 3. *A person moves it* to a pod that works.
 4. *All leader Services of a workload lead to one pod*, since its clients need the same one: they join the one that
    follows the workload's own choice, or else the one whose route was written last.
 5. *The leader stays while no pod has a better rank.* A leader that drains therefore leads until another pod answers:
    moved at once, requests fail until the next one listens.
 6. *A new leader is ready, and does not refuse connections.* Clients of any other pod would be refused, as they are
    without a leader, and the next pod that works would have to wait for rule 8.
 7. *Among equals* the pod comes first that led before its route was deleted by hand, then the workload that appeared
    last, then the pod that is listed longest, then the lowest name. So a rollout changes the leader once, to a pod that
    stays.
 8. *One change in `CALM_S` may rest on silence or readiness*, which are opinions: when an overload makes one pod after
    the other unready, the load must not travel along. Evidence is not limited: a deleted or terminating pod, and a port
    that refuses. Nor does it begin the wait: a node may be lost just after another one was drained. Each agent measures
    from the moment when it saw the last change, less its age then: an agent that was cut off sees it late. Clocks that
    disagree can only make the wait shorter.
 9. *In the end Kubernetes' word counts.* If no pod has worked for `PATIENCE_S`, one that Kubernetes calls ready leads,
    whatever its port shows: that may be a port which the program has closed on purpose. Clients who are refused lose
    nothing by it.

Who is asked:

 - The leader, four times a second. Behind a proxy, where only a lost node shows, once a second.
 - The others only while the leader does not answer, those of different nodes first. From the second round on they are
   asked together with it, and the rounds are timed so that a lost node is left after `LOST_AFTER_S` and no later. A new
   leader of Raft has just written its own routes, and kube-proxy applies the next changes a second after those: a route
   that misses this moment waits another second.
 - If a firewall drops all attempts, pods that become ready, and one pod after ever longer times up to `HIDDEN_S`: each
   attempt costs an entry in the connection table of a node for two minutes, and a line in the log of some firewalls.
 - A new leader of Raft forgets all silence. It may have been cut off itself when it asked last, and has hardly asked
   since: that would look like a firewall.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from enum import IntEnum
from typing import Final, TypeAlias

import msgspec

from raftq_k8s.kube.client import Uid
from raftq_k8s.leader_services.candidates import Candidate
from raftq_k8s.leader_services.port_evidence import PortEvidence, PortState
from raftq_k8s.leader_services.reason import Reason

CALM_S: Final = 10.0
PATIENCE_S: Final = 5.0
"""After the last pod is gone Kubernetes may list the next one in a moment. Then clients are refused at once instead of
waiting for an address that nobody has."""

PROBE_S: Final = 0.25
PROXY_S: Final = 1.0
HIDDEN_S: Final = 30.0
SEARCH_S: Final = 0.1
"""Between two looks at all pods, while the leading one does not work, or is silent."""
LONG_SEARCH_S: Final = 10.0
"""After this time the pods are asked once a second. Kubernetes tells as well when one is ready."""
_MAX_ASKED: Final = 16
"""Pods that are asked at the same time. More spares are not needed."""


class Rank(IntEnum):
    WORKS = 1
    DRAINS = 2
    UNPROVEN = 3
    DOWN = 4


_BY_SILENCE: Final = frozenset({Reason.NODE_LOST, Reason.UNREACHABLE})
_OPINIONS: Final = _BY_SILENCE | {Reason.NOT_READY}
_CALLS_FOR_CALM: Final = _OPINIONS | {Reason.JOINED}
_DOWN: Final = frozenset({PortState.PROCESS_GONE, PortState.NODE_LOST, PortState.UNREACHABLE})
_MAY_WORK: Final = frozenset({PortState.ANSWERS, PortState.UNKNOWABLE, PortState.OVERLOADED})


class Stay(msgspec.Struct, frozen=True):
    """The route leads where it should, or nobody knows better."""


class Lead(msgspec.Struct, frozen=True):
    """Another pod should lead."""

    pod: Uid
    reason: Reason

    @property
    def needs_quorum(self) -> bool:
        """Whether it may be this agent that is cut off, and not the pod."""
        return self.reason in _BY_SILENCE


class Empty(msgspec.Struct, frozen=True):
    """No pod can lead: clients should be refused."""


Decision: TypeAlias = Stay | Lead | Empty


class Seen(msgspec.Struct, frozen=True):
    """What the API shows of a leader Service."""

    listed: Mapping[Uid, Candidate] = {}
    """Pods that may lead."""
    leader: Uid | None = None
    """Pod to which the route leads. It may not be listed any more."""
    reason: str | None = None
    """The `Reason` that is stored with the route. It may be a code from a newer version."""
    age_s: float = 0.0
    """For how long it has led there."""
    written: int = 0
    """Place of that route in the order of all writes to the API."""
    latest: "LatestRoute | None" = None
    """Where the leader Services of this workload were led last."""

    @property
    def elsewhere(self) -> Uid | None:
        """Rule 4: the pod to join."""
        latest = self.latest
        if latest is None or latest.pod == self.leader:
            return None
        return latest.pod if latest.is_elected or latest.written > self.written else None


class LatestRoute(msgspec.Struct, frozen=True):
    """The route that was written last, or that follows the workload's own choice."""

    pod: Uid
    written: int
    is_elected: bool = False
    """Whether the workload has elected that pod."""


def present(listed: Mapping[Uid, Candidate], evidence: PortEvidence) -> set[Uid]:
    """Listed pods that are ready, or from which something is heard. Kubernetes goes on listing some that have ended and
    were not deleted (`restartPolicy: Never`), and gives their addresses to others."""
    return {uid for uid, each in listed.items() if each.serving or not evidence.is_silent(uid)}


class Absence:
    """Rule 1: for how long the pod behind an address has not been there."""

    def __init__(self) -> None:
        self._pod: Uid | None = None
        self._since = math.inf

    def left_s(self, pod: Uid | None, there: Collection[Uid], now: float) -> float | None:
        """Seconds until its address must be removed; `None` while it is there, or if no pod leads."""
        if pod is None or pod in there:
            self._pod = None
            return None
        if self._pod != pod:
            self._pod, self._since = pod, now
        return max(0.0, self._since + PATIENCE_S - now)


class Arrivals:
    """Order in which pods and workloads appeared. Those that were listed together at first are equal."""

    def __init__(self) -> None:
        self._looks = 0
        self._pods: dict[Uid, int] = {}
        self._workloads: dict[str, int] = {}

    def look(self, listed: Iterable[Candidate]) -> None:
        """Call it with all pods that are listed now, and forget the others."""
        self._looks += 1
        pods = {each.pod.uid: each.workload for each in listed}
        self._pods = {uid: self._pods.get(uid, self._looks) for uid in pods}
        self._workloads = {name: self._workloads.get(name, self._looks) for name in set(pods.values())}

    def order(self, candidate: Candidate) -> tuple[int, int, str]:
        """Rule 7: the lowest comes first."""
        return -self._workloads[candidate.workload], self._pods[candidate.pod.uid], candidate.pod.name


def rank(candidate: Candidate, port: PortState, *, leads: bool) -> Rank:
    if port in _DOWN:
        return Rank.DOWN
    if not candidate.serving:
        return Rank.UNPROVEN
    if candidate.terminating:
        return Rank.DRAINS
    if port in (PortState.ANSWERS, PortState.UNKNOWABLE) or (leads and port is not PortState.REFUSES):
        return Rank.WORKS
    return Rank.UNPROVEN


def is_ready(candidate: Candidate) -> bool:
    """Whether Kubernetes calls it ready, and keeps it."""
    return candidate.serving and not candidate.terminating


class Decider:
    """For one leader Service. Times are seconds on one clock."""

    def __init__(self) -> None:
        self.evidence = PortEvidence()
        self.seen = Seen()
        self.move_to: Uid | None = None
        """Pod to which a person moves the Service."""
        self._arrivals = Arrivals()
        self._previous: Uid | None = None
        """Pod that led before."""
        self._has_looked = False
        self._term: int | None = None
        """In which this agent has last led Raft."""
        self._calm_until = -math.inf
        self._absence = Absence()
        self._troubled_since: float | None = None
        """Since when the leader has not worked."""
        self._unheard_since: float | None = None
        """Since when the port of the leader has not answered."""
        self._others_asked_at = -math.inf
        self._turn = 0
        self._just_ready: set[Uid] = set()
        """Pods that became ready and were not asked since."""

    # ------------------------------------------------------------------------------------------------------------- look

    def look(self, seen: Seen, now: float) -> None:
        if seen.leader != self.seen.leader:
            self._previous = self.seen.leader
            if self._has_looked and seen.reason in _CALLS_FOR_CALM:
                self._calm_until = now + CALM_S - seen.age_s
        ready = {uid for uid, each in seen.listed.items() if each.serving}
        self._just_ready |= ready - {uid for uid, each in self.seen.listed.items() if each.serving}
        self._just_ready &= ready
        self.seen, self._has_looked = seen, True
        self._arrivals.look(seen.listed.values())
        self.evidence.keep(seen.listed)

    def lead_in(self, term: int) -> None:
        """Call it before each round of Raft's leader."""
        if term != self._term:
            self._term, self._troubled_since, self._unheard_since = term, None, None
            self.evidence.forget_silence()

    @property
    def leading(self) -> Candidate | None:
        """The pod that leads, if it is listed."""
        return self.seen.listed.get(self.seen.leader or "")

    def spares(self) -> list[Candidate]:
        """Other pods that are ready, the best first."""
        ready = [each for each in self.seen.listed.values() if is_ready(each) and each.pod.uid != self.seen.leader]
        return sorted(ready, key=self._arrivals.order)

    def state(self, uid: Uid, now: float) -> PortState:
        return PortState.UNKNOWABLE if self.seen.listed[uid].tcp_port is None else self.evidence.state(uid, now)

    def rank(self, uid: Uid, now: float) -> Rank:
        """Of a listed pod."""
        return rank(self.seen.listed[uid], self.state(uid, now), leads=uid == self.seen.leader)

    def can_take(self, uid: Uid, now: float) -> bool:
        """Whether a pod works that does not lead yet."""
        return rank(self.seen.listed[uid], self.state(uid, now), leads=False) is Rank.WORKS

    def works(self, now: float) -> bool:
        """Whether the leader does, as far as this agent knows."""
        return self.leading is not None and self.rank(self.leading.pod.uid, now) <= Rank.DRAINS

    # -------------------------------------------------------------------------------------------------------------- ask

    def first_to_ask(self, now: float) -> list[Uid]:
        """Pods to ask in each round."""
        others = self._others_to_ask(self._unheard_since, now) if self._unheard_since is not None else []
        if self.evidence.is_hidden(now):
            due = self._hidden_to_ask(now)
        else:
            wanted = (self.seen.leader, self.move_to, self.seen.elsewhere)
            due = [uid for uid in wanted if uid is not None and uid in self.seen.listed and self._is_due(uid, now)]
        return [*dict.fromkeys([*due, *others])]

    def next_to_ask(self, now: float) -> list[Uid]:
        """Pods to ask after those, because the leader has not answered for the first time."""
        leader = self.leading
        if leader is not None and is_ready(leader) and self._is_heard(leader):
            self._unheard_since = None
            return []
        if self._unheard_since is not None:
            return []
        self._unheard_since, self._others_asked_at = now, -math.inf
        return self._others_to_ask(now, now)

    def _others_to_ask(self, unheard_since: float, now: float) -> list[Uid]:
        others = [each for uid, each in self.seen.listed.items() if uid != self.seen.leader]
        longest_s = HIDDEN_S if self.works(now) else LONG_SEARCH_S / 10
        if self.evidence.is_hidden(now) or now - self._others_asked_at < min(longest_s, (now - unheard_since) / 10):
            others = [each for each in others if self.evidence.asked_at(each.pod.uid) is None]
        else:
            self._others_asked_at = now
        return self.spread(others)

    def introduction(self, now: float) -> list[Uid]:
        """The leader, until it has answered an agent that does not lead Raft. Raft's leader and that pod may be lost
        with one node, and only who has heard a pod can tell a lost node from a firewall."""
        leader = self.leading
        if leader is None or self.state(leader.pod.uid, now) is PortState.ANSWERS:
            return []
        return self._hidden_to_ask(now) if self.evidence.is_hidden(now) else [leader.pod.uid]

    def voters(self) -> dict[Uid, Candidate]:
        """Pods to ask whether the workload has elected them: the leader, and as many others as may be, in turn."""
        others = sorted(uid for uid in self.seen.listed if uid != self.seen.leader)
        turn, self._turn = self._turn % max(len(others), 1), self._turn + _MAX_ASKED - 1
        asked = (others[turn:] + others[:turn])[: _MAX_ASKED - 1]
        return {each.pod.uid: each for each in (self.leading, *map(self.seen.listed.get, asked)) if each is not None}

    def spread(self, candidates: Iterable[Candidate]) -> list[Uid]:
        """As many pods as may be asked at the same time: the ready ones first, and some of each node, since all pods of
        one node may be lost together."""
        on_node: Counter[str | None] = Counter()
        places = []
        for each in candidates:
            on_node[each.node] += 1
            places.append((not each.serving, each.terminating, on_node[each.node], each.pod.uid))
        return [uid for *_, uid in sorted(places)[:_MAX_ASKED]]

    def _is_due(self, uid: Uid, now: float) -> bool:
        asked_at = self.evidence.asked_at(uid)
        is_proxied = self.evidence.is_heard(uid) and self.evidence.state(uid, now) is PortState.UNKNOWABLE
        return asked_at is None or not is_proxied or now - asked_at >= PROXY_S

    def _is_heard(self, candidate: Candidate) -> bool:
        return candidate.tcp_port is None or self.evidence.is_heard(candidate.pod.uid)

    def _hidden_to_ask(self, now: float) -> list[Uid]:
        """Pods that became ready, or the one that has waited longest."""
        if self._just_ready:
            news, self._just_ready = self._just_ready, set()
            return self.spread(self.seen.listed[uid] for uid in news)
        asked = [(at, uid) for uid in self.seen.listed if (at := self.evidence.asked_at(uid)) is not None]
        return [min(asked)[1]] if asked and now >= max(asked)[0] + self._hidden_s(now) else []

    def _hidden_s(self, now: float) -> float:
        return min(HIDDEN_S, max(PROBE_S, self.evidence.silent_s(now) / 2))

    def rest_s(self, now: float) -> float:
        """Seconds until the next round, if nothing changes."""
        if self._troubled_since is not None:
            return SEARCH_S if now - self._troubled_since < LONG_SEARCH_S else 1.0
        if self.evidence.is_hidden(now):
            return self._hidden_s(now)
        leader, port = self.leading, self._port_of_leader(now)
        if leader is not None and self._is_heard(leader) and port is PortState.UNKNOWABLE:
            return PROXY_S
        if leader is not None and (at := self.evidence.deciding_attempt_at(leader.pod.uid)) is not None:
            return min(SEARCH_S, max(0.0, at - now))
        return SEARCH_S if port is PortState.SILENT else PROBE_S

    # ----------------------------------------------------------------------------------------------------------- decide

    def decide(self, now: float, elected: Collection[Uid] | None = None) -> Decision:
        """`elected`: pods that the workload has elected by itself; `None` if it does not."""
        works = self.works(now)
        if works:
            self._troubled_since = None
        elif self._troubled_since is None:
            self._troubled_since = now
        there = self.seen.listed if elected is not None else present(self.seen.listed, self.evidence)
        absent_s = self._absence.left_s(self.seen.leader, there, now)
        decision = self._choose(now, is_gone=absent_s == 0.0) if elected is None else self._follow(elected)
        if decision is None and elected is None:
            decision = self._believe_kubernetes(now)
        return decision or (Empty() if absent_s == 0.0 else Stay())

    def target(self, decision: Decision) -> Uid | None:
        """Pod to which the route leads after this decision."""
        match decision:
            case Lead(pod):
                return pod
            case Stay():
                return self.seen.leader
            case Empty():
                return None

    def _follow(self, elected: Collection[Uid]) -> Decision | None:
        """Rule 2."""
        listed = [uid for uid in elected if uid in self.seen.listed]
        return Lead(min(listed), Reason.FOLLOWED) if listed and self.seen.leader not in listed else None

    def _believe_kubernetes(self, now: float) -> Decision | None:
        """Rule 9."""
        is_patient = self._troubled_since is None or now - self._troubled_since < PATIENCE_S
        if is_patient or (self.leading is not None and is_ready(self.leading)):
            return None
        spares = self.spares()
        return Lead(spares[0].pod.uid, self._reason(now)) if spares else None

    def _choose(self, now: float, *, is_gone: bool) -> Decision | None:
        """Rules 3 to 8; `None` if no pod can take over. `is_gone`: whether the leader may not keep its address."""
        leader, listed = self.seen.leader, self.seen.listed
        for wanted, reason in ((self.move_to, Reason.MOVED), (self.seen.elsewhere, Reason.JOINED)):
            if wanted is not None and wanted in listed and wanted != leader and self.can_take(wanted, now):
                return Lead(wanted, reason)
        able = [
            uid for uid, each in listed.items() if uid == leader or (each.serving and self.state(uid, now) in _MAY_WORK)
        ]
        best = min(able, key=lambda uid: self._place(uid, now), default=None)
        if best is None or best == leader:
            return None
        reason = self._reason(now)
        is_opinion = reason in _OPINIONS and not is_gone and self._port_of_leader(now) is not PortState.REFUSES
        return Stay() if is_opinion and now < self._calm_until else Lead(best, reason)

    def _place(self, uid: Uid, now: float) -> tuple[Rank, bool, tuple[int, int, str]]:
        """The lowest comes first."""
        favourite = self.seen.leader if self.seen.leader is not None else self._previous
        return self.rank(uid, now), uid != favourite, self._arrivals.order(self.seen.listed[uid])

    def _port_of_leader(self, now: float) -> PortState | None:
        return self.state(self.leading.pod.uid, now) if self.leading is not None else None

    def _reason(self, now: float) -> Reason:
        """Why another pod should lead."""
        if self.seen.leader is None:
            return Reason.FIRST
        if self.leading is None:
            return Reason.DELETED
        port = self._port_of_leader(now)
        if port is PortState.PROCESS_GONE:
            return Reason.PROCESS_GONE
        if self.leading.terminating:
            return Reason.TERMINATING
        if port is PortState.NODE_LOST:
            return Reason.NODE_LOST
        return Reason.UNREACHABLE if port is PortState.UNREACHABLE else Reason.NOT_READY
