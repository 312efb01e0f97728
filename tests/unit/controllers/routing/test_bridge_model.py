"""A model of the bridge: no reader of the EndpointSlices is worse off with it, in any order of events.

The real rules run for several members against a model of the API, whose changes go to the three readers of
`slice_readers.py`. Hypothesis decides about everything else: elections and deposed leaders that do not know it,
readiness, Services that come and go, a slow EndpointSlice controller, writes that are late, repeated or lost, members
that are cut off, deleted slices, and addresses that a stopped leader has left. The pool has two slices for three
Services. `make soak` runs it with more examples.
"""

from copy import replace

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule

from raftq_k8s.controllers.handover.transfer_target import PodHealth
from raftq_k8s.controllers.own_address import own_route
from raftq_k8s.controllers.pod_model import LeaderAnnotations, ObservedPod
from raftq_k8s.controllers.pods.readiness import WatchedPod
from raftq_k8s.controllers.routing import bridge_rules
from raftq_k8s.controllers.routing.slice_rules import HigherTerm
from raftq_k8s.kube.objects import SERVICE_LABEL, EndpointSlice, ObjectMeta, PodReference, Service, ServiceSpec
from raftq_k8s.kube.slice_writes import CreateSlice, WriteSlice
from tests.support.kube.model_search import plant_bug, search, search_for_deliberate_bug
from tests.support.slice_readers import KUBERNETES_ONLY, READERS, UNION, Readers

pytestmark = pytest.mark.slow

NAMES = ("raftq-0", "raftq-1", "raftq-2")
SERVICES = "abc"
ROUTES = {
    name: own_route("raftq-bridge", PodReference(name, name), "node", [f"10.0.0.{name[-1]}"], ()) for name in NAMES
}
name, number, rounds = st.sampled_from(NAMES), st.integers(0, 11), st.integers(0, 3)


@pytest.fixture(autouse=True)
def small_pool(monkeypatch):
    monkeypatch.setattr(bridge_rules, "MAX_SERVICES", 2)


def pods_in(found):
    return {pod.name for pod in found.pods}


def endpoints_of(*names):
    return tuple(ROUTES[name].endpoints[0].endpoint for name in names)


class Api:
    """The bridge's EndpointSlices, with optimistic concurrency."""

    def __init__(self, readers):
        self.slices = {}
        self._readers = readers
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
        self._readers.apply(metadata.name, after.service, pods_in(after), by_agents=True)

    def delete(self, name):
        self._readers.apply(name, self.slices.pop(name).service, (), by_agents=True)


class Member:
    """What a member's controller remembers. It may be outdated."""

    def __init__(self):
        self.returned_to = frozenset()
        self.become(None, 0.0)

    def become(self, leader, now, silent=()):
        self.leader, self.since, self.silent = leader, now, silent
        self.label_may_move = False


class BridgeModel(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.readers = Readers()
        self.api = Api(self.readers)
        self.now = 0.0
        self.term = 0
        self.members = {name: Member() for name in NAMES}
        self.ready = set(NAMES)
        self.labelled = None
        self.services = ["a", "b"]
        """The Services that select the label."""
        self.published = dict.fromkeys(SERVICES, ())
        """The pods in Kubernetes' own slice of each Service."""
        self.requests = []
        """Writes that are on their way. They may arrive in any order, or never."""
        self.had_late_write = False
        self.fenced = {}
        """For each slice, by uid, the highest term whose leader has seen it and has then found nothing to write."""
        self.change_leader_without_faults(NAMES[0], (True, True))

    def _pod(self, name):
        role = "leader" if name == self.labelled else "follower"
        observed = ObservedPod(name, name, "1", role, LeaderAnnotations(), ours=True)
        return WatchedPod(observed, PodHealth(name in self.ready), None, {"role": role}, ())

    def _situation(self, member):
        spec = ServiceSpec(selector={"role": "leader"}, ip_families=("IPv4",))
        return bridge_rules.Situation(
            services=[Service(ObjectMeta(each, each, "1"), spec) for each in self.services],
            kubernetes_slices=[
                EndpointSlice(ObjectMeta("", "", "", {SERVICE_LABEL: service}), endpoints=endpoints_of(*pods))
                for service, pods in self.published.items()
            ],
            find_pod=self._pod,
            label_key="role",
            since_change_s=self.now - member.since,
            silent=member.silent,
        )

    def _decide(self, name):
        """Return the member's next writes, as `BridgeController` would decide them."""
        member, own, slices = self.members[name], ROUTES[name], self.api.slices
        situation = self._situation(member)
        if member.leader is None:
            writes = list(bridge_rules.decide_removals(slices, situation))
        else:
            member.returned_to = bridge_rules.track_returns(
                member.returned_to, slices, own.pod, situation, label_may_move=member.label_may_move
            )
            decisions = bridge_rules.decide_leader_writes(
                "raftq", slices, own, member.leader, situation, member.returned_to
            )
            writes = [each for each in decisions if each is not None]
            if any(isinstance(each, HigherTerm) for each in writes):
                member.become(None, self.now)
                return []
            if not writes:
                in_use = (each for each in slices.values() if each.service in self.services[:2] or not each.pods)
                self.fenced |= {each.metadata.uid: member.leader.term for each in in_use}
        for write in writes:
            if isinstance(write, WriteSlice):
                self._check(write, member)
        return writes

    def _check(self, write, member):
        before, after = pods_in(write.on), {each.target_ref.name for each in write.endpoints}
        if write.on.service in self.services:
            assert not (before - after) & self.ready & {self.labelled}, "a Ready pod with the label was withdrawn"
        for added in after - before:
            assert added in self.published[write.service], "a pod was added that Kubernetes does not publish"
            assert added not in member.silent, "a silent pod was copied"

    def _carry_out(self, write):
        before = dict(self.api.slices)
        self.api.carry_out(write)
        for key, each in self.api.slices.items():
            term = LeaderAnnotations.of(each.metadata).term
            assert len(each.pods) <= 1
            if each.pods and each is not before.get(key):
                assert term >= self.fenced.get(each.metadata.uid, 0), "an older leader wrote after a newer one"
        if not self.had_late_write:  # rule 5 repairs what a late write does
            for views in map(self.readers.views, SERVICES):
                lacking = [each for each in READERS if not views[each] >= views[KUBERNETES_ONLY]]
                assert not lacking, "a reader lost a pod that Kubernetes publishes"

    def _run(self, name, rounds=6):
        for _ in range(rounds):
            for write in self._decide(name):
                self._carry_out(write)

    def _elect(self, name, silent=()):
        self.term += 1
        self.members[name].become(LeaderAnnotations(self.term, "c"), self.now, set(silent) - {name})

    def _latest_leader(self):
        return next(
            (name for name, each in self.members.items() if each.leader and each.leader.term == self.term), None
        )

    def _bridged(self):
        return set().union(*map(pods_in, self.api.slices.values()))

    # Raft and the controllers. A member that is cut off is one that Hypothesis neither deposes nor runs.

    @rule(name=name, rounds=rounds, is_silent=st.booleans())
    def elect(self, name, rounds, is_silent):
        """The previous leader does not notice."""
        self._elect(name, {self.labelled} if is_silent else ())
        self.reconcile(name, rounds)

    @rule(name=name)
    def depose(self, name):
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
        self.had_late_write = True
        self._carry_out(self.requests[index] if is_repeated else self.requests.pop(index))

    @rule(is_synced=st.booleans())
    def remove_label(self, is_synced):
        self.labelled = None
        if is_synced:
            self.sync()

    @precondition(_latest_leader)
    @rule(is_synced=st.booleans())
    def take_label(self, is_synced):
        """The leader has read the bridge, but need not have waited for its writes."""
        name = self._latest_leader()
        self.members[name].label_may_move = True
        self.labelled = name
        if is_synced:
            self.sync()

    # Everything else.

    @rule()
    def sync(self):
        """Run Kubernetes' EndpointSlice controller, which writes only the slices that change."""
        for service in SERVICES:
            pods = (self.labelled,) if self.labelled in self.ready and service in self.services else ()
            if pods != self.published[service]:
                self.published[service] = pods
                self.readers.apply(service, service, pods, by_agents=False)

    @rule(seconds=st.sampled_from([1, 3]))
    def wait(self, seconds):
        self.now += seconds

    @rule(name=name)
    def toggle_readiness(self, name):
        self.ready ^= {name}
        if name == self.labelled != self._latest_leader():
            self.labelled = None  # a former leader does not hold the label of an unready pod

    @rule(services=st.lists(st.sampled_from(SERVICES), unique=True))
    def change_services(self, services):
        self.services = services
        self.sync()

    @rule(slot=st.integers(0, 1))
    def delete_slice(self, slot):
        """Kubernetes deletes a slice with the pod of a former leader, which no Service publishes any more."""
        found = self.api.slices.get(f"raftq-bridge-{slot}-ipv4")
        if found is not None and not pods_in(found) & {self.labelled, *self.published.get(found.service, ())}:
            self.api.delete(found.metadata.name)

    @rule(name=name)
    def lead_with_own_address(self, name):
        """A leader stops while it has the label and its own address is in the bridge, as after a quick return."""
        if not self._bridged():
            self.term += 1
            annotations = LeaderAnnotations(self.term, "c").encode()
            for found in list(self.api.slices.values()):
                endpoints = endpoints_of(name) if found.service in self.services else ()
                self._carry_out(WriteSlice(found, endpoints, annotations=annotations))
            self.labelled = name
            self.depose(name)

    # What must hold once the faults end, whatever they have left behind.

    @precondition(lambda self: self._latest_leader() in self.ready)
    @rule()
    def settle(self):
        name = self._latest_leader()
        self.take_label(is_synced=True)
        for other in set(NAMES) - {name}:
            self.depose(other)
        self._run(name)
        for service in SERVICES:
            expected = {name} if service in self.services else set()
            if service in self.services[:2] or not self.had_late_write:
                assert self.readers.views(service) == dict.fromkeys(READERS, expected), "not exactly the leader"
            assert self.readers.views(service)[UNION] == expected, "not exactly the leader"

    @rule(name=name, syncs=st.tuples(st.booleans(), st.booleans()))
    def change_leader_without_faults(self, name, syncs):
        self.ready.add(name)
        self.sync()
        former = self.labelled if self.labelled in self.ready else None
        if former == name:
            return
        for other in NAMES:
            self.depose(other)
        self._elect(name)
        self._run(name)
        is_return = name in self._bridged()
        is_pool_taken = any(each.pods and each.service in self.services[2:] for each in self.api.slices.values())
        for step, is_synced in zip((self.remove_label, self.take_label), syncs, strict=True):
            step(is_synced)
            for each in NAMES:
                self._run(each)
                routed = [self.readers.views(service)[UNION] for service in self.services[:2]]
                assert former is None or is_pool_taken or all(routed), "a Service was empty"
        self.settle()
        assert is_return or not self._bridged(), "an address remained in a settled Service"

    @precondition(lambda self: self.labelled in self.ready)
    @rule(successor=name, rounds=st.integers(0, 1), number=number)
    def return_quickly(self, successor, rounds, number):
        """The former leader takes the label again while the withdrawal of its copy is on its way."""
        former = self.labelled
        self.elect(successor, rounds=3, is_silent=False)
        self.take_label(is_synced=True)
        self.reconcile(successor, rounds=0)
        self.elect(former, rounds, is_silent=False)
        self.take_label(is_synced=True)
        if self.requests:
            self.deliver(number, is_repeated=False)
        self.settle()

    @rule(survivor=name, is_leading=st.booleans())
    def stop_publishing(self, survivor, is_leading):
        """No pod gets the label, for example because there is no quorum."""
        self.remove_label(is_synced=True)
        if is_leading:
            self._elect(survivor)
            self._run(survivor)
            assert self._bridged() <= self.ready, "an unready pod remained"
        else:
            self.depose(survivor)
        self.now += 5
        self._run(survivor)
        assert not self._bridged(), "a copy outlasted the limit"


def test_bridge_keeps_its_rules():
    search(BridgeModel)


SEEDS = {"an older leader": 5, "a reader lost a pod": 21, "an unready pod remained|not exactly": 3}
"""For each rare symptom, a seed that shows it early."""


@pytest.mark.parametrize(
    ("function", "correct", "wrong", "symptom"),
    [
        (
            "_write",
            "if copy is None:",
            "if not (copy or found.pods): return None\n    if copy is None:",
            "an older leader",
        ),
        (
            "decide_leader_writes",
            "replace(unassigned, slice_name=name)",
            "replace(unassigned, slice_name=name, service='a')",
            "a late creation",
        ),
        ("_assign", " and not observed[name].endpoints", "", "was reassigned"),
        ("protected_copy", "published.endpoint.addresses == endpoint.addresses", "False", "a reader lost a pod"),
        ("protected_copy", "pod.metadata.role == LEADER", "False", "with the label was withdrawn"),
        ("wanted_copy", "own_copy if target in returned_to else None", "None", "not exactly the leader"),
        ("wanted_copy", "own_copy if target in returned_to else None", "own_copy", "remained in a settled Service"),
        ("wanted_copy", "published or [", "published or [] and [", "a Service was empty"),
        ("decide_removals", "situation.since_change_s >= LIMIT_S", "True", "a Service was empty"),
        ("decide_removals", "situation.since_change_s >= LIMIT_S", "False", "outlasted the limit"),
        ("decide_removals", " and protected_copy(found, situation) is None", "", "was withdrawn|lost a pod"),
        ("Situation.may_stand_in", " and self.since_change_s < LIMIT_S", "", "outlasted the limit"),
        ("Situation.may_stand_in", " and pod.metadata.name not in self.silent", "", "a silent pod was copied"),
        ("Situation.qualifying_pod", "pod.health.ready or", "True or", "an unready pod remained|not exactly"),
    ],
)
def test_model_notices_a_broken_rule(monkeypatch, function, correct, wrong, symptom):
    owner, _, name = function.rpartition(".")
    plant_bug(monkeypatch, getattr(bridge_rules, owner, bridge_rules), name, correct, wrong)
    with pytest.raises(AssertionError, match=symptom):
        search_for_deliberate_bug(BridgeModel, SEEDS.get(symptom))


def test_model_rejects_a_bridge_with_the_new_leaders_address(monkeypatch):
    """The simpler rule adds the new leader's address, and withdraws it once Kubernetes has published it too."""

    def own_address(found, target, own, situation, returned_to):
        is_published = any(each.is_of(own) for each in situation.published(target))
        return None if is_published else bridge_rules.Copy(*endpoints_of(own.name), ())

    monkeypatch.setattr(bridge_rules, "wanted_copy", own_address)
    monkeypatch.setattr(BridgeModel, "_check", lambda *_: None)  # only the readers judge
    with pytest.raises(AssertionError, match="a reader lost a pod"):
        search_for_deliberate_bug(BridgeModel)
