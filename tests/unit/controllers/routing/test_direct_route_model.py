"""A model of the direct route: an EndpointSlice never shows an older leader after a newer one, in any order of events.

The real `decide_route_write` runs for several members against a model of the API. Hypothesis decides about everything
else: elections and deposed leaders that do not know it, promoted applications, writes that are late, repeated,
reordered or rejected, lost responses, and slices that are deleted. The model relies on two properties of Raft: a term
has one leader, and each election has a higher term. `make soak` runs it with more examples.

Three kinds of readers see every change of the slice. They must always agree, and have only the leader in the end.
"""

from copy import replace

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from raftq_k8s.controllers.own_address import own_route
from raftq_k8s.controllers.pod_model import LeaderAnnotations
from raftq_k8s.controllers.routing.slice_rules import Following, HigherTerm, Serving, Withholding, decide_route_write
from raftq_k8s.kube.objects import EndpointPort, EndpointSlice, ObjectMeta, PodReference
from raftq_k8s.kube.slice_writes import CreateSlice, WriteSlice
from tests.support.kube.model_search import search, search_for_deliberate_bug
from tests.support.kube.route_readers import RouteReaders

SERVICE = "raftq-leader-direct"
MEMBERS = ("raftq-0", "raftq-1", "raftq-2")
PORTS = (EndpointPort("http", 7480),)

number = st.integers(0, 11)
"""Picks a member or a request, modulo how many there are."""
rounds = st.integers(0, 3)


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

    def carry_out(self, write, own):
        """The new state of the slice, 404 or 409."""
        if isinstance(write, CreateSlice):
            if self.slice is None:
                self.store(EndpointSlice(ObjectMeta(own.slice_name, f"uid-{self._next()}", self._next())))
            return self.slice
        if self.slice is None:
            return 404
        patch = write.patch()
        meta = self.slice.metadata
        if (patch["metadata"]["uid"], patch["metadata"]["resourceVersion"]) != (meta.uid, meta.resource_version):
            return 409
        annotations = patch["metadata"].get("annotations", meta.annotations)
        changed = replace(
            self.slice,
            metadata=replace(meta, resource_version=self._next(), annotations=annotations),
            endpoints=patch["endpoints"],
            ports=patch.get("ports", self.slice.ports),
        )
        self.store(changed)
        return self.slice


class Member:
    """A member with its controller. `role` and `seen` may be outdated."""

    def __init__(self, ordinal):
        self.name = MEMBERS[ordinal]
        pod = PodReference(self.name, f"uid-of-{self.name}", "here")
        self.own = own_route(SERVICE, pod, "node", [f"10.0.0.{ordinal}"], PORTS).endpoints[0]
        self.role = Following()
        self.seen = None

    def decide(self):
        return decide_route_write(self.seen, self.own, self.role)

    def receive(self, api, response):
        self.seen = response if isinstance(response, EndpointSlice) else api.slice


class DirectRouteModel(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.api = Api()
        self.members = [Member(ordinal) for ordinal in range(len(MEMBERS))]
        self.leaders = {0: None}
        """By term."""
        self.highest = {}
        """Highest term that each slice, by uid, has shown."""
        self.requests = []
        """Member and write, in the order in which they were sent. They may arrive in any other."""

    @property
    def term(self):
        return max(self.leaders)

    @invariant()
    def address_is_that_of_the_latest_leader_so_far(self):
        shown = self.api.slice
        if shown is None:
            return
        term = LeaderAnnotations.of(shown.metadata).term
        assert term >= self.highest.get(shown.metadata.uid, 0), "an older leader replaced a newer one"
        self.highest[shown.metadata.uid] = term
        assert [each.target_ref.name for each in shown.endpoints or ()] in ([], [self.leaders[term]])

    def _member(self, number):
        return self.members[number % len(self.members)]

    # Raft and the applications.

    @rule(number=number, is_promoted=st.booleans(), rounds=rounds)
    def elect(self, number, is_promoted, rounds):
        """The previous leader does not notice."""
        member = self._member(number)
        term = self.term + 1
        self.leaders[term] = member.name
        member.role = (Serving if is_promoted else Withholding)(LeaderAnnotations(term, "c"))
        self._reconcile(member, rounds)

    @rule(number=number)
    def promote_or_demote(self, number):
        member = self._member(number)
        match member.role:
            case Serving(leader):
                member.role = Withholding(leader)
            case Withholding(leader):
                member.role = Serving(leader)

    @rule(number=number, withdrawn=st.sets(st.sampled_from(MEMBERS)))
    def depose(self, number, withdrawn):
        self._member(number).role = Following(frozenset(f"uid-of-{name}" for name in withdrawn))

    # Controllers and the network. A write that is lost or rejected (403, 422) is one that is never delivered.

    @rule(number=number, reads_first=st.booleans(), rounds=rounds)
    def reconcile(self, number, reads_first, rounds):
        member = self._member(number)
        if reads_first:
            member.seen = self.api.slice
        self._reconcile(member, rounds)

    def _reconcile(self, member, rounds):
        """Some rounds without failures. The write of the next round is on its way."""
        for _ in range(rounds):
            if isinstance(write := member.decide(), CreateSlice | WriteSlice):
                member.receive(self.api, self.api.carry_out(write, member.own))
                self.address_is_that_of_the_latest_leader_so_far()
        if isinstance(write := member.decide(), CreateSlice | WriteSlice):
            self.requests.append((member, write))

    @precondition(lambda self: self.requests)
    @rule(number=number, is_repeated=st.booleans(), is_answered=st.booleans())
    def deliver(self, number, is_repeated, is_answered):
        member, write = self.requests[number % len(self.requests)]
        if not is_repeated:
            del self.requests[number % len(self.requests)]
        response = self.api.carry_out(write, member.own)
        if is_answered:
            member.receive(self.api, response)

    @rule()
    def delete(self):
        """By a person, or with the pod that owns it."""
        self.api.store(None)

    @rule()
    def recover(self):
        """After all failures end, the latest leader, or one elected now, has the only address. Late writes change
        nothing."""
        latest = [member for member in self.members if getattr(member.role, "leader", None) == self._latest()]
        if not latest:
            self.elect(0, True, 0)
            latest = [self.members[0]]
        for member in self.members:
            if isinstance(member.role, Following):
                member.role = Following()
        latest[0].role = Serving(self._latest())
        for _ in range(4):
            for member in self.members:
                member.seen = self.api.slice
                match member.decide():
                    case HigherTerm():
                        member.role = Following()
                    case CreateSlice() | WriteSlice() as write:
                        self.api.carry_out(write, member.own)
                self.address_is_that_of_the_latest_leader_so_far()
            for member, write in self.requests:
                self.api.carry_out(write, member.own)
        assert self.api.slice.endpoints == (latest[0].own.endpoint,)
        assert self.api.readers.pods() == {latest[0].own.pod.uid}
        assert LeaderAnnotations.of(self.api.slice.metadata) == self._latest()

    def _latest(self):
        return LeaderAnnotations(self.term, "c")


class SafetyModel(DirectRouteModel):
    recover = None


@pytest.mark.slow
def test_slice_never_returns_to_an_older_leader():
    search(DirectRouteModel)


def test_model_notices_a_slice_that_is_not_named_after_the_service():
    model = DirectRouteModel()
    first = model.members[0]
    first.own = replace(first.own, slice_name="raftq-route-ipv4")
    with pytest.raises(AssertionError, match="the readers disagree"):
        model.recover()


@pytest.mark.slow
@pytest.mark.parametrize("missing", ["resourceVersion", "higher term"])
def test_model_notices_a_missing_rule(monkeypatch, missing):
    if missing == "higher term":
        monkeypatch.setattr(LeaderAnnotations, "win_over", lambda *_: False)
    else:

        def carry_out(self, write, own):
            if isinstance(write, WriteSlice) and self.slice is not None:
                write = replace(write, on=self.slice)
            return conditional(self, write, own)

        conditional = Api.carry_out
        monkeypatch.setattr(Api, "carry_out", carry_out)
    with pytest.raises(AssertionError, match="an older leader replaced a newer one"):
        search_for_deliberate_bug(SafetyModel)
