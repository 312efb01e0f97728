"""The pods and the members in the models of the leader label. The members run the real `LabelState`."""

from copy import replace

from raftq_k8s.controllers.pod_model import LEADER, LeaderAnnotations, ObservedPod
from raftq_k8s.controllers.routing.label_rules import LabelState, OwnPod
from raftq_k8s.node.serving_role import Leading, NotLeading


class Api:
    """Pods with optimistic concurrency."""

    def __init__(self):
        self.pods = {}
        self._version = 1

    def _next(self):
        self._version += 1
        return str(self._version)

    def create(self, name):
        return self._store(ObservedPod(name, f"uid-{self._next()}", "", None, LeaderAnnotations(), True))

    def touch(self, name):
        self._store(self.pods[name])

    def _store(self, pod):
        self.pods[pod.name] = replace(pod, resource_version=self._next())
        return self.pods[pod.name]

    def carry_out(self, write):
        """The new state of the pod, 404 or 409."""
        pod = self.pods.get(write.name)
        if pod is None:
            return 404
        if (write.uid, write.resource_version) != (pod.uid, pod.resource_version):
            return 409
        after = replace(pod, role=write.role, annotations=write.annotations or pod.annotations)
        return pod if after == pod else self._store(after)

    def labelled(self):
        return {pod.name for pod in self.pods.values() if pod.role == LEADER}


class Process:
    """A member with its label controller. `raft` and `state` may be outdated."""

    def __init__(self, pod):
        self.own = OwnPod(pod.name, pod.uid)
        self.state = LabelState(pod.name, pod.uid)
        self.follow()

    def follow(self):
        self.raft = NotLeading()

    def lead(self, term, voters, predecessor, cluster="c"):
        self.raft = Leading(term, cluster, voters, predecessor)

    def list_pods(self, api):
        own_pod = api.pods.get(self.own.name)
        self.state.listed(api.pods.values(), self.raft, own_pod and own_pod.annotations.term)

    def decide(self, api):
        decision = self.state.decide(self.raft)
        if decision is None:
            self.list_pods(api)
            decision = self.state.decide(self.raft)
        return decision

    def receive(self, api, write, response, is_read_missing=False):
        if isinstance(response, ObservedPod):
            self.state.written(write, response)
        elif response == 404:
            self.state.not_found(write)
        else:
            self.state.conflict(write)
            self.state.read(write.name, None if is_read_missing else api.pods.get(write.name))


def reconcile(api, process, rounds=1):
    for _ in range(rounds):
        for write in process.decide(api).writes:
            process.receive(api, write, api.carry_out(write))
            assert len(api.labelled()) <= 1, "two pods have the leader label"
