"""A model of the held label: it keeps the traffic on the last leader, but never keeps it from a successor.

The real `Hold`, `defers` and label protocol run for three members against a model of the API. Hypothesis decides about
everything else: lost quorums, elections that others hear of late or never, readiness, members that are cut off from the
API or crash, and writes that are late, repeated or lost. `make soak` runs it with more examples.
"""

import math

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from raftq_k8s.controllers.routing import hold, label_rules
from raftq_k8s.node.serving_role import Leading
from tests.support.kube.label_model import Api, Process
from tests.support.kube.model_search import plant_bug, search, search_for_deliberate_bug

pytestmark = pytest.mark.slow

NAMES = ("raftq-0", "raftq-1", "raftq-2")
LIMIT_S = 15
name, number = st.sampled_from(NAMES), st.integers(0, 11)


class Member(Process):
    def __init__(self, pod):
        super().__init__(pod)
        self.hold = hold.Hold(LIMIT_S)
        self.elected_at, self.by_transfer = -math.inf, False
        self.knows_successor = False
        self.may_keep_label_until = -math.inf
        """What the manual promises, computed apart from `hold`."""

    @property
    def leads(self):
        return isinstance(self.raft, Leading)


class HoldModel(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.api = Api()
        self.now = 0.0
        self.term = 0
        self.members = {name: Member(self.api.create(name)) for name in NAMES}
        self.ready = set(NAMES)
        self.cut_off = set()
        """The members without the API. Their writes are delayed, and they do not see their fence."""
        self.requests = []
        self.elect("raftq-0", by_transfer=False, heard_by=set(NAMES))

    @invariant()
    def one_pod_is_labelled(self):
        assert len(self.api.labelled()) <= 1, "two pods have the leader label"

    def _holder_beside(self, name):
        return next(iter(self.api.labelled() & self.ready - {name}), None)

    def _decide(self, name):
        """Return the member's next writes, as `RoutingRole` and `LabelController` would decide them."""
        member = self.members[name]
        is_serving = name in self.ready and (name in self.cut_off or name in self.api.labelled())
        member.hold.observe(self.now, leads=member.leads, knows_successor=member.knows_successor, is_serving=is_serving)
        if not is_serving:
            member.may_keep_label_until = -math.inf
        if self.now < member.hold.until:
            return ()
        if member.leads and hold.defers(
            self.now - member.elected_at,
            by_transfer=member.by_transfer,
            has_holder=self._holder_beside(name) is not None,
            is_known_ready=name in self.ready,
        ):
            return ()
        if name in self.cut_off:
            decision = member.state.decide(member.raft)
        else:
            member.list_pods(self.api)
            decision = member.decide(self.api)
        if decision and decision.higher_term:
            self._step_down(member)
        return decision.writes if decision else ()

    def _step_down(self, member):
        if member.leads:
            member.follow()
            member.may_keep_label_until = self.now + LIMIT_S
            self._decide(member.own.name)

    def _run(self):
        """Let all controllers act on the last event, and check the result."""
        for name, member in [*self.members.items()] * 4:
            for write in self._decide(name):
                self._check_write(name, write)
                if name in self.cut_off:
                    self.requests += [write] * (write not in self.requests)
                else:
                    member.receive(self.api, write, self.api.carry_out(write))
                    self.one_pod_is_labelled()
        for name, member in self.members.items():
            is_labelled = name in self.api.labelled()
            if name in self.cut_off:
                continue
            if not member.leads:
                assert not is_labelled or self.now < member.may_keep_label_until, "the label was held for too long"
            elif member.raft.term == self.term and not self._should_defer(name):
                assert is_labelled, "a holder kept the successor from its traffic"

    def _should_defer(self, name):
        member = self.members[name]
        is_unready_winner = name not in self.ready and not member.by_transfer and self.now < member.elected_at + 0.7
        return is_unready_winner and self._holder_beside(name) is not None

    def _check_write(self, name, write):
        member = self.members[name]
        if member.leads:
            assert not self._should_defer(name), "an unready winner fenced a Ready holder"
        else:
            assert write.role == "follower"
            assert self.now >= member.may_keep_label_until, "a healthy leader gave up its label"

    @rule(name=name, by_transfer=st.booleans(), heard_by=st.sets(name))
    def elect(self, name, by_transfer, heard_by):
        self.term += 1
        winner = self.members[name]
        winner.lead(self.term, NAMES, None)
        winner.elected_at, winner.by_transfer, winner.knows_successor = self.now, by_transfer, False
        for other in sorted(heard_by - {name}):
            member = self.members[other]
            self._step_down(member)
            member.knows_successor = True
            member.may_keep_label_until = min(member.may_keep_label_until, self.now + 4)
        self._run()

    @rule()
    def lose_quorum(self):
        for member in self.members.values():
            self._step_down(member)
            member.knows_successor = False
        self._run()

    @rule(name=name)
    def crash(self, name):
        self.members[name] = Member(self.api.pods[name])
        self._run()

    @rule(name=name)
    def toggle_readiness(self, name):
        self.ready ^= {name}
        self.api.touch(name)
        self._run()

    @rule(name=name)
    def toggle_partition(self, name):
        self.cut_off ^= {name}
        self._run()

    @rule(seconds=st.sampled_from([0.5, 1, 14]))
    def wait(self, seconds):
        self.now += seconds
        self._run()

    @precondition(lambda self: self.requests)
    @rule(number=number)
    def deliver(self, number):
        self.api.carry_out(self.requests[number % len(self.requests)])
        self.one_pod_is_labelled()
        self._run()


def test_held_label_keeps_its_rules():
    search(HoldModel)


@pytest.mark.parametrize(
    ("owner", "function", "correct", "wrong", "symptom"),
    [
        (hold.Hold, "observe", "now + self._limit_s", "now", "gave up its label"),
        (hold.Hold, "observe", "now + self._limit_s", "math.inf", "held for too long"),
        (hold.Hold, "observe", "leads or not is_serving", "leads", "held for too long"),
        (hold.Hold, "observe", "if knows_successor", "if False", "held for too long"),
        (hold.Hold, "observe", "now + SUCCESSION_S", "now", "gave up its label"),
        (hold, "defers", "return has_holder", "return False", "fenced a Ready holder"),
        (hold, "defers", " and not is_known_ready", "", "kept the successor"),
        (hold, "defers", " and not by_transfer", "", "kept the successor"),
        (hold, "defers", " and leader_for_s < DEFERRAL_S", "", "kept the successor"),
        (label_rules, "_fences", "if pod.ours and", "if pod.role != LEADER and", "two pods have the leader label"),
    ],
)
def test_model_notices_a_broken_rule(monkeypatch, owner, function, correct, wrong, symptom):
    plant_bug(monkeypatch, owner, function, correct, wrong)
    with pytest.raises(AssertionError, match=symptom):
        search_for_deliberate_bug(HoldModel, seed=25)
