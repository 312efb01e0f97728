"""A model of the bridge: it keeps Services from being empty, and leaves no wrong address, in any order of events.

The real rules run for several members against a model of the API. Hypothesis decides about everything
else: elections and deposed leaders that do not know it, readiness, Services that come and go, a slow EndpointSlice
controller, writes that are late, repeated or lost, members that are cut off or crash, and deleted slices. The pool has
two slices for three Services. `make soak` runs it with more examples.
"""

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule
from msgspec.structs import replace

from raftq_k8s.controllers.own_address import own_route
from raftq_k8s.controllers.pod_model import LeaderAnnotations, ObservedPod
from raftq_k8s.controllers.pods.readiness import WatchedPod
from raftq_k8s.controllers.routing import bridge_rules
from raftq_k8s.controllers.routing.slice_rules import HigherTerm
from raftq_k8s.handover.transfer_target import PodHealth
from raftq_k8s.kube.objects import SERVICE_LABEL, EndpointSlice, ObjectMeta, PodReference, Service, ServiceSpec
from raftq_k8s.kube.slice_writes import CreateSlice, WriteSlice
from tests.support.kube.model_search import plant_bug, search, search_for_deliberate_bug

pytestmark = pytest.mark.slow

NAMES = ("raftq-0", "raftq-1", "raftq-2")
name, number, rounds = st.sampled_from(NAMES), st.integers(0, 11), st.integers(0, 3)


@pytest.fixture(autouse=True)
def small_pool(monkeypatch):
    monkeypatch.setattr(bridge_rules, "MAX_SERVICES", 2)


def pods_in(found):
    return {pod.name for pod in found.pods}


class Api:
    """The bridge's EndpointSlices, with optimistic concurrency."""

    def __init__(self):
        self.slices = {}
        self._version = 1

    def carry_out(self, write):
        self._version += 1
        version = str(self._version)
        if isinstance(write, CreateSlice):
            labels = write.fields()["metadata"]["labels"]
            assert labels[SERVICE_LABEL] == "raftq-bridge", "a late creation could reassign a slice"
            self.slices.setdefault(write.name, EndpointSlice(ObjectMeta(write.name, version, version, labels)))
            return
        patch, before = write.patch(), self.slices.get(write.on.metadata.name)
        if before is None or before.metadata.resource_version != patch["metadata"]["resourceVersion"]:
            return
        changes = {key: patch["metadata"].get(key, getattr(before.metadata, key)) for key in ("labels", "annotations")}
        metadata = replace(before.metadata, resource_version=version, **changes)
        after = replace(before, metadata=metadata, endpoints=patch["endpoints"], ports=patch.get("ports", before.ports))
        assert after.service == before.service or not before.endpoints, "a slice with an address was reassigned"
        self.slices[metadata.name] = after


class Member:
    """What a member's controller remembers. It may be outdated."""

    def __init__(self, name):
        self.own = own_route("raftq-bridge", PodReference(name, f"uid-{name}"), "node", [f"10.0.0.{name[-1]}"], ())
        self.become(None, 0.0)

    def become(self, leader, now):
        self.leader, self.since, self.done = leader, now, set()


class BridgeModel(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.api = Api()
        self.now = 0.0
        self.term = 0
        self.members = {name: Member(name) for name in NAMES}
        self.ready = set(NAMES)
        self.labelled = None
        self.services = ["a", "b"]
        self.published = None
        """The pod in Kubernetes' own slices."""
        self.requests = []
        """Writes that are on their way. They may arrive in any order, or never."""
        self.fenced = {}
        """For each slice, by uid, the highest term whose leader has seen it and has then found nothing to write."""

    def _pod(self, name):
        role = "leader" if name == self.labelled else "follower"
        observed = ObservedPod(name, f"uid-{name}", "1", role, LeaderAnnotations(), ours=True)
        return WatchedPod(observed, PodHealth(name in self.ready), None, {}, ())

    def _endpoints(self, service):
        bridged = (pods_in(each) for each in self.api.slices.values() if each.service == service)
        return set().union({self.published} - {None}, *bridged)

    def _decide(self, name):
        """Return the member's next writes, as `BridgeController` would decide them."""
        member, slices = self.members[name], self.api.slices
        own, age_s = member.own, self.now - member.since
        if member.leader is None:
            decisions = bridge_rules.decide_removals(
                slices, lambda pod: bridge_rules.is_stale(pod, self._pod(pod.name), own.pod, age_s)
            )
            return [each for each in decisions if each is not None]
        endpoints = []
        if bridge_rules.may_publish(self._pod(name), own.pod, age_s):
            metadata = (ObjectMeta(each, each, "1") for each in self.services)
            endpoints = bridge_rules.own_endpoints(
                [Service(each, ServiceSpec(ip_families=("IPv4",))) for each in metadata], own, ()
            )
        if self._pod(name).is_serving:
            shown = tuple(each.own.endpoints[0].endpoint for pod, each in self.members.items() if pod == self.published)
            labels = ({SERVICE_LABEL: each} for each in self.services)
            member.done |= bridge_rules.caught_up(
                [EndpointSlice(ObjectMeta("", "", "", each), endpoints=shown) for each in labels], own.pod
            )
        decisions = list(bridge_rules.decide_leader_writes("raftq", slices, own, member.leader, endpoints, member.done))
        if any(isinstance(each, HigherTerm) for each in decisions):
            member.become(None, self.now)
            return []
        writes = [each for each in decisions if each is not None]
        for write in writes:
            if isinstance(write, WriteSlice) and write.endpoints:
                is_due = name in self.ready and (name == self.labelled or age_s < 2)
                assert is_due, "a pod was published that the Service would not publish"
        if not writes:
            self.fenced |= {each.metadata.uid: member.leader.term for each in slices.values()}
        return writes

    def _carry_out(self, write):
        before = dict(self.api.slices)
        self.api.carry_out(write)
        for key, each in self.api.slices.items():
            term = LeaderAnnotations.of(each.metadata).term
            assert len(each.pods) <= 1
            if each.pods and each is not before.get(key):
                assert term >= self.fenced.get(each.metadata.uid, 0), "an older leader wrote after a newer one"

    def _run(self, name, rounds=6):
        for _ in range(rounds):
            for write in self._decide(name):
                self._carry_out(write)

    def _elect(self, name):
        self.term += 1
        self.members[name].become(LeaderAnnotations(self.term, "c"), self.now)

    # Raft and the controllers. A member that is cut off is one that Hypothesis neither deposes nor runs.

    @rule(name=name, rounds=rounds)
    def elect(self, name, rounds):
        """The previous leader does not notice."""
        self._elect(name)
        self.reconcile(name, rounds)

    @rule(name=name)
    def depose_or_crash(self, name):
        self.members[name].become(None, self.now)

    @rule(name=name, rounds=rounds)
    def reconcile(self, name, rounds):
        """Some rounds without failures. The writes of the next round are on their way."""
        self._run(name, rounds)
        self.requests += self._decide(name)

    @precondition(lambda self: self.requests)
    @rule(number=number, is_repeated=st.booleans())
    def deliver(self, number, is_repeated):
        index = number % len(self.requests)
        self._carry_out(self.requests[index] if is_repeated else self.requests.pop(index))

    # Everything else.

    @rule(seconds=st.sampled_from([1, 3]))
    def wait(self, seconds):
        self.now += seconds

    @rule(name=name)
    def toggle_readiness(self, name):
        self.ready ^= {name}

    @rule(name=st.none() | name, is_synced=st.booleans())
    def move_label(self, name, is_synced):
        self.labelled = name
        if is_synced:
            self.published = name if name in self.ready else None

    @rule(services=st.lists(st.sampled_from("abc"), unique=True))
    def change_services(self, services):
        self.services = services

    @rule(slot=st.integers(0, 1))
    def delete_slice(self, slot):
        self.api.slices.pop(f"raftq-bridge-{slot}-ipv4", None)

    # What must hold once the faults end, whatever they have left behind.

    @rule(name=name, syncs=st.tuples(st.booleans(), st.booleans()))
    def change_leader_without_faults(self, name, syncs):
        self.ready.add(name)
        self.move_label(None if self.labelled == name else self.labelled, is_synced=True)
        for other in NAMES:
            self.depose_or_crash(other)
        self._elect(name)
        self._run(name)
        for labelled, is_synced in zip((None, name, name), (*syncs, True), strict=True):
            self.move_label(labelled, is_synced)
            for each in NAMES:
                self._run(each)
                assert all(name in self._endpoints(each) for each in self.services[:2]), "a Service lost the leader"
        assert all(self._endpoints(each) == {name} for each in self.services)
        assert not any(each.pods for each in self.api.slices.values()), "an address remained in a settled Service"

    @rule(survivor=name)
    def lose_the_leader(self, survivor):
        """One member is left, so nobody is elected."""
        self.depose_or_crash(survivor)
        self._run(survivor)
        assert not any(survivor in pods_in(each) for each in self.api.slices.values()), "a deposed leader stayed"
        self.now += 5
        self._run(survivor)
        left = set().union(*map(pods_in, self.api.slices.values()))
        assert left <= {self.labelled} & self.ready, "the address of a dead leader remained"


def test_bridge_keeps_its_rules():
    search(BridgeModel)


@pytest.mark.parametrize(
    ("function", "correct", "wrong", "symptom"),
    [
        ("decide_leader_writes", "elif found is not None:", "elif found and found.endpoints:", "an older leader wrote"),
        ("may_publish", "pod.health == READY and ", "", "would not publish"),
        ("may_publish", "leader_for_s < UNLABELLED_S", "True", "would not publish"),
        ("caught_up", "endpoint.target_ref.uid == own.uid", "True", "a Service lost the leader"),
        ("decide_leader_writes", "(endpoint.service, family) in done", "False", "remained in a settled Service"),
        ("decide_leader_writes", "elif not found.endpoints:", "else:", "was reassigned"),
        ("decide_leader_writes", "replace(unassigned, slice_name=name)", "newcomer", "a late creation"),
        ("is_stale", "published.name == own.name or ", "", "a deposed leader stayed"),
        ("is_stale", "since_change_s >= CLEAN_UP_S", "False", "dead leader remained"),
        ("is_stale", "since_change_s >= CLEAN_UP_S", "True", "a Service lost the leader"),
    ],
)
def test_model_notices_a_broken_rule(monkeypatch, function, correct, wrong, symptom):
    plant_bug(monkeypatch, bridge_rules, function, correct, wrong)
    with pytest.raises(AssertionError, match=symptom):
        search_for_deliberate_bug(BridgeModel)
