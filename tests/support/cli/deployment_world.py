"""One Deployment with its controllers, kubelets and programs in memory, behind the methods of `RemoteClient`.

The controllers do what a rollout does by default: they first scale the pods that there are, then start new ones beside
them. A pod that is deleted runs for its whole grace period. Time passes only in `sleep`. After each of its steps the
programs that run are counted: one for each pod without the wrapper, and one for all pods of an election.
"""

import asyncio
import pickle
from http import HTTPStatus

import msgspec

from raftq_k8s.cli.optional.adopt.injection import election_of
from raftq_k8s.cli.optional.adopt.patches import merge
from raftq_k8s.features.singletons.trials import revision_of
from raftq_k8s.kube.errors import KubeUnreachable, error_for_status
from raftq_k8s.kube.verbs import KubeApi
from raftq_k8s.status.elections import ElectionList, ElectionStatus, TrialStatus
from tests.support.cli.fake_pods_api import identity

STEP_S = 0.5
READY_S = 2.0
TRIAL_S = 0.5
PERIOD_STEPS = 3
"""Controllers work only now and then, and act on what there was when they worked last."""
FOLDER = "/apis/apps/v1/namespaces/shop"
CORE = "/api/v1/namespaces/shop"
SLICES = "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices"
_HEALTHY = {
    "phase": "Running",
    "conditions": [{"type": "Ready", "status": "True"}],
    "containerStatuses": [{"name": "jobs", "ready": True, "state": {"running": {}}}],
}


class DeploymentWorld(KubeApi):
    def __init__(self, deployment):
        super().__init__("shop")
        self.deployment = deployment
        self.replica_sets = {}
        self.pods = {}
        self.now = 0.0
        self.most_programs = 0
        self.requests = 0
        self.before_request = lambda number: None
        """May raise an error instead of carrying out a request."""
        self.after_request = lambda number: None
        """The same after it was carried out: the answer is lost."""
        self.forbidden = set()
        """The verbs and resources for which this account has no permission, such as `("create", "pods")`."""
        self.admit = lambda manifest: None
        """Is called with the object of each dry run, and may raise an error."""
        self.services = []
        self.is_routed = True
        """Whether the agents write the endpoints of the leader Services."""
        self.events = []
        self.trial_outcome = "passed"
        """How each trial ends, or `None` if the agents are too old for trials."""
        self.status_of = lambda pod: {}
        """Returns the fields in which a pod's status differs from that of a healthy pod."""
        self.refusal = None
        """Why no pod with the wrapper is created."""
        self.grace_s = 5.0
        """Time that a pod runs after it was deleted."""
        self.program_works = True
        """Whether it goes on when it was started with the wrapper."""
        self.may_watch_pods = None
        """What the agents report about their permission."""
        self._version = 1000
        self._steps = 0
        self._seen = self._snapshot()
        self.settle()
        assert self.most_programs == deployment["spec"]["replicas"]
        self.most_programs = 0

    # What people and agents see.

    @property
    def programs(self):
        """Names of the pods whose programs run."""
        running, adopted = [], {}
        for name, pod in self.pods.items():
            election = pod["election"]
            if election is None:
                running.append(name)
            else:
                adopted.setdefault(election, name)
        return [*running, *adopted.values()]

    async def elections(self):
        adopted = [name for name, pod in self.pods.items() if pod["election"]]
        if not adopted:
            return ElectionList(())
        holder, *waiting = adopted
        pod = self.pods[holder]
        pod.setdefault("holds_since", self.now)
        outcome = self.trial_outcome if self.now >= pod["holds_since"] + TRIAL_S else "running"
        status = ElectionStatus(
            namespace="shop",
            name="jobs",
            holder=holder,
            runs=self.program_works,
            token=self.pods[holder]["number"],
            since=None,
            waiting=tuple(waiting),
            stops_within_ms=10_000,
            problem=None,
            may_watch_pods=self.may_watch_pods,
            trials=(TrialStatus(revision_of(holder), outcome),) if self.trial_outcome else (),
        )
        return ElectionList((status,))

    async def sleep(self, seconds):
        for _ in range(max(1, round(seconds / STEP_S))):
            self.step()
        await asyncio.sleep(0)

    def settle(self):
        """Until nothing has changed for longer than a pod takes to end."""
        unchanged, before = 0, None
        while unchanged <= self.grace_s / STEP_S + 4 * PERIOD_STEPS:
            self.step()
            scales = {name: each["spec"]["replicas"] for name, each in self.replica_sets.items()}
            now = self.pods.keys(), scales, self.deployment["metadata"]["resourceVersion"]
            unchanged, before = (unchanged + 1 if now == before else 0), (set(now[0]), *now[1:])

    # The API.

    async def call(self, request, decode):
        return decode(self._answer(lambda: msgspec.json.encode(self._carry_out(request))))

    async def read_log(self, pod, container, lines, *, previous):
        return self._answer(lambda: "" if previous else "raftq run: no answer from the agent\n")

    def _carry_out(self, request):
        if request.method == "GET":
            return self._read(request.path)
        body = msgspec.json.decode(request.body)
        is_dry_run = (request.query or {}).get("dryRun") == "All"
        if is_dry_run:
            self.admit(body)
        if request.path == f"{CORE}/pods":
            assert is_dry_run
            return body
        if request.method == "PATCH":
            (service,) = (each for each in self.services if request.path == f"{CORE}/services/{_name(each)}")
            if not is_dry_run:
                service.update(merge(service, body))
            return service
        if request.method == "PUT":
            assert (request.path, request.query["fieldManager"]) == (f"{FOLDER}/deployments/jobs", "raftq")
            return self._replace(body, is_dry_run)
        if request.method == "DELETE":
            assert not request.query, "the API ignores options there if there is a body"
            return self._delete(request.path.removeprefix(f"{FOLDER}/replicasets/"), body["preconditions"]["uid"])
        asked = body["spec"]["resourceAttributes"]
        assert asked["namespace"] == "shop"
        return {"status": {"allowed": (asked["verb"], asked["resource"]) not in self.forbidden}}

    def _answer(self, carry_out):
        self.requests += 1
        self.before_request(self.requests)
        try:
            return carry_out()
        finally:
            self.after_request(self.requests)

    def _read(self, path):
        if path == f"{FOLDER}/deployments/jobs":
            return self.deployment
        if path == f"{CORE}/pods":
            return {"items": [pod | {"status": _HEALTHY | self.status_of(pod)} for pod in self.pods.values()] or None}
        if path == SLICES:
            if ("list", "endpointslices") in self.forbidden:
                raise error_for_status(HTTPStatus.FORBIDDEN, "endpointslices is forbidden")
            return {"items": [*map(self._slice_of, self.services)] if self.is_routed else None}
        kind = {f"{FOLDER}/replicasets": self.replica_sets.values(), f"{CORE}/events": self.events}[path]
        return {"items": [*kind] or None}

    def _slice_of(self, service):
        """A Service that follows the election routes to the holder. Any other Service routes to the newest pod."""
        if "raftq.io/follow" in (service["metadata"].get("annotations") or {}):
            pods = [name for name, pod in self.pods.items() if pod["election"]][:1]
        else:
            pods = [*self.pods][-1:]
        metadata = identity(_name(service)) | {"labels": {"kubernetes.io/service-name": _name(service)}}
        return {"metadata": metadata, "endpoints": [{"targetRef": {"name": name}} for name in pods]}

    def _replace(self, changed, is_dry_run):
        if is_dry_run:
            return changed
        if changed["metadata"]["resourceVersion"] != self.deployment["metadata"]["resourceVersion"]:
            raise error_for_status(HTTPStatus.CONFLICT, "the object has been modified")
        stored = _copy(changed | {"status": self.deployment["status"]})
        before = self.deployment
        if (stored["spec"], stored["metadata"].get("annotations")) != (
            before["spec"],
            before["metadata"].get("annotations"),
        ):
            stored["metadata"]["generation"] += 1
            self._touch(stored)
        self.deployment = stored
        return stored

    def _delete(self, name, uid):
        if name not in self.replica_sets:
            raise error_for_status(HTTPStatus.NOT_FOUND, "not found")
        assert self.replica_sets[name]["metadata"]["uid"] == uid
        return self.replica_sets.pop(name)

    def _touch(self, each):
        self._version += 1
        each["metadata"]["resourceVersion"] = str(self._version)

    # Controllers and kubelets.

    def step(self):
        self._steps += 1
        if self._steps % PERIOD_STEPS == 0:
            self._run_deployment_controller(self._seen)
            self._seen = self._snapshot()
        if self._steps % PERIOD_STEPS == 1:
            for replica_set in self.replica_sets.values():
                self._run_replica_set_controller(replica_set)
        self._collect_garbage()
        self.now += STEP_S
        self.pods = {
            name: pod for name, pod in self.pods.items() if pod["ends_at"] is None or pod["ends_at"] > self.now
        }
        self.most_programs = max(self.most_programs, len(self.programs))

    def end(self, pod, after_s):
        """Delete a pod."""
        pod["ends_at"] = self.now + after_s
        pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"

    def _snapshot(self):
        return self.deployment | {"metadata": dict(self.deployment["metadata"])}

    def _run_deployment_controller(self, deployment):
        spec, replicas = deployment["spec"], deployment["spec"]["replicas"]
        status = self.deployment["status"]
        if status["observedGeneration"] != deployment["metadata"]["generation"]:
            status["observedGeneration"] = deployment["metadata"]["generation"]
            self._touch(self.deployment)
        active = [each for each in self.replica_sets.values() if each["spec"]["replicas"]]
        if scaled := [each for each in active if each["desired"] != replicas]:
            for each in scaled:
                self._scale(each, replicas, replicas)
            return
        current = [each for each in self.replica_sets.values() if each["template"] == spec["template"]]
        new = current[0] if current else self._create_replica_set(spec["template"])
        self._scale(new, replicas, replicas)
        ready = [pod for pod in self._pods_of(new) if self.now - pod["began_at"] >= READY_S]
        for each in active:
            if each is not new and len(ready) >= replicas:
                self._scale(each, 0, replicas)

    def _create_replica_set(self, template):
        self._version += 1
        name = f"jobs-{self._version}"
        owner = {"kind": "Deployment", "name": "jobs", "uid": self.deployment["metadata"]["uid"]}
        hashed = {"metadata": {"labels": {"pod-template-hash": str(self._version)}}}
        self.replica_sets[name] = {
            "metadata": {"name": name, "uid": f"r-{self._version}", "generation": 1, "ownerReferences": [owner]},
            "spec": {"template": _copy(merge(template, hashed)), "replicas": 0},
            "template": _copy(template),
            "status": {"replicas": 0, "observedGeneration": 1},
            "desired": 0,
            "seen": (1, 0),
        }
        return self.replica_sets[name]

    def _scale(self, replica_set, replicas, desired):
        if replica_set["spec"]["replicas"] != replicas:
            replica_set["metadata"]["generation"] += 1
        replica_set["spec"]["replicas"], replica_set["desired"] = replicas, desired

    def _pods_of(self, replica_set):
        """Those that are not ending."""
        uid = replica_set["metadata"]["uid"]
        return [pod for pod in self.pods.values() if _owner(pod) == uid and pod["ends_at"] is None]

    def _run_replica_set_controller(self, replica_set):
        (generation, wanted), present = replica_set["seen"], self._pods_of(replica_set)
        replica_set["seen"] = replica_set["metadata"]["generation"], replica_set["spec"]["replicas"]
        for pod in present[wanted:]:
            self.end(pod, self.grace_s)
        is_refused = self.refusal is not None and election_of(replica_set["spec"]["template"]) is not None
        for _ in range(0 if is_refused else wanted - len(present)):
            self._version += 1
            name = f"{replica_set['metadata']['name']}-{self._version}"
            owner = {
                "kind": "ReplicaSet",
                "name": replica_set["metadata"]["name"],
                "uid": replica_set["metadata"]["uid"],
            }
            self.pods[name] = {
                "metadata": {**identity(name), "labels": {"app": "jobs"}, "ownerReferences": [owner]},
                "spec": {"nodeName": "worker-1"},
                "election": election_of(replica_set["spec"]["template"]),
                "number": self._version,
                "began_at": self.now,
                "ends_at": None,
            }
        replica_set["status"] = {
            "replicas": len(self._pods_of(replica_set)),
            "observedGeneration": generation,
            "conditions": [{"type": "ReplicaFailure", "status": str(is_refused), "message": self.refusal}],
        }

    def _collect_garbage(self):
        owners = {each["metadata"]["uid"] for each in self.replica_sets.values()}
        for pod in self.pods.values():
            if _owner(pod) not in owners and pod["ends_at"] is None:
                self.end(pod, self.grace_s)


def _copy(value):
    """Return a deep copy. `copy.deepcopy` is several times slower, and would take most of the time of the tests."""
    return pickle.loads(pickle.dumps(value))


def _name(each):
    return each["metadata"]["name"]


def _owner(pod):
    return pod["metadata"]["ownerReferences"][0]["uid"]


def lose(numbers):
    """Function that loses the connection at these requests."""

    def fail(number):
        if number in numbers:
            raise KubeUnreachable("connection lost")

    return fail


def interrupt(number_of_request):
    """Function that ends the command at this request, as Ctrl-C does."""

    def fail(number):
        if number == number_of_request:
            raise asyncio.CancelledError

    return fail
