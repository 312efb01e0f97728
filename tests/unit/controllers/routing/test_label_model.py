"""A model of the label protocol: two pods never have the leader label at once, in any order of events.

The real `decide_label_writes` runs in the controllers of several members against a model of the API. Hypothesis decides
about everything else: elections and deposed leaders that do not know it, changes of the voters, writes that are late,
repeated, reordered or rejected, lost responses, and pods that are deleted and created again while a process of the old
pod still runs. The model relies on two properties of Raft: a term has one leader, and each election has a higher term.
`make soak` runs it with more examples.
"""

from copy import replace

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from raftq_k8s.controllers.pod_model import LEADER, LeaderAnnotations, ObservedPod
from raftq_k8s.controllers.routing import label_rules
from raftq_k8s.node.serving_role import Leading, NotLeading
from tests.support.kube.label_model import Api, Process, reconcile
from tests.support.kube.model_search import search, search_for_deliberate_bug

NAMES = ("raftq-0", "raftq-1", "raftq-2", "raftq-3")

number = st.integers(0, 11)
"""Picks a process or a request, modulo how many there are."""
rounds = st.integers(0, 3)
name = st.sampled_from(NAMES)


class LabelModel(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.api = Api()
        self.term = 0
        self.leader = None
        """Member that was elected last."""
        self.voters = NAMES[:3]
        self.processes = [Process(self.api.create(name)) for name in NAMES]
        self.requests = []
        """Process and write, in the order in which they were sent. They may arrive in any other."""

    @invariant()
    def one_pod_is_labelled(self):
        assert len(self.api.labelled()) <= 1, "two pods have the leader label"

    def _process(self, number):
        return self.processes[number % len(self.processes)]

    # Raft.

    @rule(number=number, rounds=rounds, knows_predecessor=st.booleans())
    def elect(self, number, rounds, knows_predecessor):
        """The previous leader does not notice."""
        voters = [process for process in self.processes if process.own.name in self.voters]
        if voters:
            leader = voters[number % len(voters)]
            self._elect(leader, knows_predecessor)
            self._reconcile(leader, rounds)

    def _elect(self, leader, knows_predecessor):
        self.term += 1
        leader.lead(self.term, self.voters, self.leader if knows_predecessor else None)
        self.leader = leader.own.name

    @rule(voters=st.sets(name, min_size=1))
    def change_voters(self, voters):
        self.voters = tuple(sorted(voters))
        for process in self.processes:
            if process.raft != NotLeading() and process.raft.term == self.term:
                process.lead(self.term, self.voters, process.raft.predecessor)

    @rule(number=number, is_restarted=st.booleans())
    def depose(self, number, is_restarted):
        process = self._process(number)
        process.follow()
        if is_restarted:
            process.state.pods = {}

    @rule(number=number, rounds=rounds)
    def lose_quorum_for_a_moment(self, number, rounds):
        process = self._process(number)
        raft = process.raft
        if isinstance(raft, Leading):
            process.follow()
            self._reconcile(process, rounds)
            process.lead(raft.term, raft.voters, raft.predecessor)
            self._reconcile(process, 0)

    # Controllers.

    @rule(number=number, rounds=rounds, lists_first=st.booleans())
    def reconcile(self, number, rounds, lists_first):
        process = self._process(number)
        if lists_first:
            process.list_pods(self.api)
        self._reconcile(process, rounds)

    def _reconcile(self, process, rounds):
        """Some rounds without failures, which alone would take a dozen steps in the right order. The writes of the next
        round are on their way."""
        reconcile(self.api, process, rounds)
        self.requests += [(process, write) for write in process.decide(self.api).writes]

    # The network. A write that is lost or rejected (403, 422) is one that is never delivered.

    @precondition(lambda self: self.requests)
    @rule(number=number, is_repeated=st.booleans(), is_answered=st.booleans())
    def deliver(self, number, is_repeated, is_answered):
        process, write = self.requests[number % len(self.requests)]
        if not is_repeated:
            del self.requests[number % len(self.requests)]
        response = self.api.carry_out(write)
        if is_answered:
            process.receive(self.api, write, response)
        else:
            process.state.outcome_unknown(write)

    @rule(number=number, rounds=rounds)
    def conflict_without_a_read(self, number, rounds):
        """The pods of the next writes have just changed, and the reads after the conflicts do not find them."""
        process = self._process(number)
        for write in process.decide(self.api).writes:
            self.touch(write.name)
            process.receive(self.api, write, self.api.carry_out(write), is_read_missing=True)
        self._reconcile(process, rounds)

    # The kubelet and the StatefulSet controller.

    @rule(name=name)
    def touch(self, name):
        if name in self.api.pods:
            self.api.touch(name)

    @rule(name=name)
    def delete_or_create(self, name):
        """The process of a deleted pod may live on."""
        if self.api.pods.pop(name, None) is None:
            self.processes.append(Process(self.api.create(name)))

    @rule()
    def recover(self):
        """After all failures end, the latest leader, or one elected now, gets the label. Late writes change nothing."""
        for name in sorted(set(NAMES) - self.api.pods.keys()):
            self.delete_or_create(name)
        running = [process for process in self.processes if self.api.pods[process.own.name].uid == process.own.uid]
        latest = [
            process for process in running if isinstance(process.raft, Leading) and process.raft.term == self.term
        ]
        if not latest:
            latest = [process for process in running if process.own.name in self.voters][:1]
            self._elect(latest[0], knows_predecessor=True)
        for _ in range(3):
            for process in self.processes:
                process.list_pods(self.api)
                if process.decide(self.api).higher_term is not None:
                    process.follow()
                self._reconcile(process, 3)
            for _, write in self.requests:
                self.api.carry_out(write)
        assert self.api.labelled() == {latest[0].own.name}
        assert {pod.annotations for pod in self.api.pods.values()} == {LeaderAnnotations(self.term, "c")}
        assert not any(process.decide(self.api).writes for process in running)


class SafetyModel(LabelModel):
    """Does not require that each pod is fenced in the end, and finds a missing fence sooner."""

    recover = None
    lose_quorum_for_a_moment = None


@pytest.mark.slow
def test_two_pods_are_never_labelled():
    search(LabelModel)


def omit_fences(monkeypatch, missing):
    """Leave out fences that look superfluous: there is no label to remove, or the pod is no voter's."""
    fences = label_rules._fences

    def is_sent(write, observed, raft):
        pod = observed.get(write.name)
        labelled = isinstance(pod, ObservedPod) and pod.role == LEADER
        return labelled or (missing == "retired voters" and write.name in raft.voters)

    def fewer_fences(observed, own, raft):
        return [write for write in fences(observed, own, raft) if is_sent(write, observed, raft)]

    monkeypatch.setattr(label_rules, "_fences", fewer_fences)


def label_of_a_deposed_leader_arrives_late(model):
    model.elect(1, 1, True)
    model.elect(0, 1, True)
    model.elect(2, 3, False)
    model.deliver(3, False, True)


def label_of_a_retired_voter_arrives_late(model):
    model.elect(0, 1, False)
    model.change_voters({"raftq-2", "raftq-3"})
    model.elect(1, 1, False)
    model.deliver(0, False, True)
    model.deliver(0, False, True)


@pytest.mark.parametrize(
    ("missing", "events"),
    [
        ("pods without the leader label", label_of_a_deposed_leader_arrives_late),
        ("retired voters", label_of_a_retired_voter_arrives_late),
    ],
)
def test_known_events_need_each_fence(monkeypatch, missing, events):
    def play():
        model = SafetyModel()
        events(model)
        model.one_pod_is_labelled()

    play()
    omit_fences(monkeypatch, missing)
    with pytest.raises(AssertionError, match="two pods have the leader label"):
        play()


@pytest.mark.long
@pytest.mark.parametrize("missing", ["pods without the leader label", "retired voters"])
def test_model_notices_a_missing_fence(monkeypatch, missing):
    omit_fences(monkeypatch, missing)
    with pytest.raises(AssertionError, match="two pods have the leader label"):
        search_for_deliberate_bug(SafetyModel)


def test_list_from_before_the_previous_election_does_not_count(monkeypatch):
    """It lacks the pod of a leader whose label is late."""

    def elect_twice():
        api = Api()
        first, last = Process(api.create("raftq-0")), Process(api.create("raftq-1"))
        first.lead(4, ("raftq-0", "raftq-1"), None)
        reconcile(api, first, 3)
        last.list_pods(api)
        second = Process(api.create("raftq-2"))
        first.list_pods(api)
        reconcile(api, first)
        second.lead(5, NAMES[:3], "raftq-0")
        reconcile(api, second)
        (late,) = second.decide(api).writes
        last.lead(6, ("raftq-0", "raftq-1"), "raftq-2")
        reconcile(api, last, 4)
        api.carry_out(late)
        return api.labelled()

    assert elect_twice() == {"raftq-1"}
    monkeypatch.setattr(label_rules, "list_counts", lambda listed_after, own_pod, raft: listed_after is not None)
    assert elect_twice() == {"raftq-1", "raftq-2"}


@pytest.mark.parametrize("term", [5, 6, 7, 1000])
def test_leaders_of_two_clusters_are_not_both_labelled(term):
    """One listed the pods before that of the other was created, and its label is late."""
    api = Api()
    recovered, old = Process(api.create("raftq-0")), Process(api.create("raftq-2"))
    old.lead(5, ("raftq-1", "raftq-2"), None)
    reconcile(api, old, 3)
    assert api.labelled() == {"raftq-2"}
    recovered.lead(term, ("raftq-0",), None, cluster="another")
    recovered.list_pods(api)
    new = Process(api.create("raftq-1"))
    old.list_pods(api)
    fences = old.decide(api).writes
    reconcile(api, recovered)
    late = recovered.decide(api).writes
    for write in fences:
        api.carry_out(write)
    api.pods.pop("raftq-2", None)
    new.lead(6, ("raftq-1", "raftq-2"), "raftq-2")
    reconcile(api, new, 4)
    for write in late:
        recovered.receive(api, write, api.carry_out(write))
    for process in (recovered, new) * 4:
        reconcile(api, process)


@pytest.mark.parametrize("term", [6, 7, 1000])
def test_pods_are_listed_again_after_the_own_cluster_is_shown(term):
    """The leader of the other cluster listed the pods as a follower, before that."""
    api = Api()
    recovered, old = Process(api.create("raftq-0")), Process(api.create("raftq-2"))
    old.lead(5, ("raftq-1", "raftq-2"), None)
    reconcile(api, old, 3)
    recovered.lead(term, ("raftq-0",), None, cluster="another")
    recovered.list_pods(api)
    new = Process(api.create("raftq-1"))
    old.list_pods(api)
    reconcile(api, old)
    new.list_pods(api)
    api.pods.pop("raftq-2")
    reconcile(api, recovered, 4)
    new.lead(6, ("raftq-1", "raftq-2"), "raftq-2")
    reconcile(api, new, 4)
    assert api.labelled() == {"raftq-0"}


def test_pods_are_listed_again_after_a_conflict_on_the_own_pod():
    """The write that shows the own cluster is repeated, and its first attempt arrives later."""
    api = Api()
    recovered, old = Process(api.create("raftq-0")), Process(api.create("raftq-1"))
    old.lead(6, ("raftq-1", "raftq-2"), None)
    reconcile(api, old, 3)
    recovered.lead(10, ("raftq-0",), None, cluster="another")
    (first,) = recovered.decide(api).writes
    recovered.list_pods(api)
    (second,) = recovered.decide(api).writes

    new = Process(api.create("raftq-2"))
    old.list_pods(api)
    reconcile(api, old)
    new.lead(7, ("raftq-1", "raftq-2"), "raftq-1")
    reconcile(api, new, 2)
    assert api.labelled() == {"raftq-2"}
    api.carry_out(first)
    recovered.receive(api, second, api.carry_out(second))
    reconcile(api, recovered, 4)
    assert api.labelled() == {"raftq-0"}


def first_leader_was_deposed_while_it_regained_its_quorum(model):
    """Its pod shows the previous term, but it led in that term."""
    model.elect(0, 2, True)
    model.lose_quorum_for_a_moment(0, 1)
    model.elect(1, 1, True)
    model.deliver(0, False, True)


def leader_of_the_previous_term_wrote_nothing(model):
    """The pod of the one before shows an older term."""
    model.elect(2, 2, True)
    model.elect(0, 1, True)
    model.elect(2, 0, True)
    model.elect(1, 2, True)
    model.deliver(0, False, True)


@pytest.mark.parametrize(
    ("events", "condition"),
    [
        (first_leader_was_deposed_while_it_regained_its_quorum, {"predecessor": "nobody"}),
        (leader_of_the_previous_term_wrote_nothing, {"term": 2}),
    ],
)
def test_fence_of_a_possible_leader_cannot_wait(monkeypatch, events, condition):
    """Random events hardly find these orders. Without the condition, two pods have the leader label."""
    model = LabelModel()
    events(model)
    model.one_pod_is_labelled()

    can_wait = label_rules._can_wait

    def more_can_wait(fence, observed, own, raft):
        return can_wait(fence, observed, own, replace(raft, **condition))

    monkeypatch.setattr(label_rules, "_can_wait", more_can_wait)
    model = LabelModel()
    events(model)
    with pytest.raises(AssertionError, match="two pods have the leader label"):
        model.one_pod_is_labelled()
