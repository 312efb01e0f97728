"""One release of the chart in its own namespace, and the state that its pods report."""

import base64
import json
import os
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple, Self

from tests.support import timeouts
from tests.support.cluster.cluster_access import (
    CHART,
    MANIFESTS,
    Access,
    Answer,
    CommandFailed,
    EventStream,
    Image,
    Object,
    Place,
    helm,
    kubectl,
)
from tests.support.cluster.route_history import Pod, State, labelled_at, leaders, routed_at
from tests.support.cluster.route_watch import RouteWatch
from tests.support.cluster.tls_access import TlsAccess
from tests.support.waiting import Unanswered, eventually

NAME = "raftq"
STEADY = ("--set", "profile=steady")
"""Values for benchmarks and soaks that overload the machine on purpose. The tests use the default profile."""


def serving(*namespaces: str) -> tuple[str, ...]:
    """Values for a release that serves the workloads of other namespaces."""
    return ("--set", "leaderServices.enabled=true", "--set", f"leaderServices.namespaces={{{','.join(namespaces)}}}")


def names(replicas: int) -> tuple[str, ...]:
    return tuple(f"{NAME}-{ordinal}" for ordinal in range(replicas))


MEMBERS = names(3)
SELECTOR = f"app.kubernetes.io/name=raftq,app.kubernetes.io/instance={NAME}"
BY_LABEL, DIRECT = f"{NAME}-leader", f"{NAME}-leader-direct"
"""Services of the leader."""
LOCAL = f"{NAME}-leader-local"
"""Service of the node proxies."""
NODE_PROXIES = f"app.kubernetes.io/name=raftq-node-proxy,app.kubernetes.io/instance={NAME}"
SEPARATE_NODES = "--set-json=affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution=" + json.dumps(
    [{"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app.kubernetes.io/name": "raftq"}}}]
)
"""Value that gives each member its own node."""

_POLL_S = 0.02
"""Between two requests of each observer of a failover. More of them slow down what they measure."""


class Leader(NamedTuple):
    """A pod that reports that it leads."""

    name: str
    term: int


class Route(NamedTuple):
    """How a Service of the leader moved, in seconds from the fault."""

    endpoint_s: float
    """Until one of its EndpointSlices had the new leader."""
    answer_s: float
    """Until the new leader answered through its ClusterIP."""
    moved_s: float = 0.0
    """Until the last observed request that failed or reached another pod. With the bridge, this can be later."""


class Failover(NamedTuple):
    leader: Leader
    elected_s: float
    """From the fault until a pod reports that it leads."""
    labelled_s: float
    """From the fault until the watch shows the label."""
    routes: dict[str, Route]
    """By Service."""

    def __str__(self) -> str:
        answers = ", ".join(f"{service} {route.answer_s:.2f} s" for service, route in self.routes.items())
        return f"elected {self.elected_s:.2f} s, labelled {self.labelled_s:.2f} s, first answer through {answers}"


@contextmanager
def namespace(subject: str) -> Iterator[str]:
    """Create a namespace that enforces the restricted Pod Security Standard, and delete it afterwards."""
    name = f"e2e-{subject}-{secrets.token_hex(3)}"
    create_namespace(name)
    try:
        yield name
    finally:
        delete_namespace(name)


def create_namespace(name: str) -> None:
    level = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
    kubectl(
        *("create", "--filename", "-"),
        feed=json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": level}}),
    )


def delete_namespace(name: str) -> None:
    """Delete a namespace, and wait until its pods are gone, so that they do not compete with the next test."""
    kubectl("delete", "namespace", name, "--wait=false", "--ignore-not-found")
    pods = ("delete", "pods", "--all", "--grace-period=1", "--ignore-not-found", f"--timeout={timeouts.RECOVERY_S:g}s")
    kubectl("--namespace", name, *pods)


def _json_of(answer: Answer, request: str) -> Any:
    if answer.status != 200:
        raise Unanswered(f"{request}: {answer.status} {answer.body[:300]!r}")
    return answer.json()


class Release:
    """Knows its pods from a watch, so that they can be reached while the API server is down.

    A context manager: the watch lasts until the end. Install the release inside, so that the watch sees its first pod.
    """

    auth_secret = f"{NAME}-auth"

    def __init__(self, access: Access, namespace: str) -> None:
        self.access = access
        self.namespace = namespace
        self.watch = RouteWatch(access, namespace)
        self.members = MEMBERS
        """Names of the pods that there should be. Change it together with the number of replicas."""
        self.user_services: tuple[str, ...] = ()
        """Names of the Services that select the leader label, but are not part of the chart."""
        self._values: tuple[str, ...] = ()

    def __enter__(self) -> Self:
        self.watch.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.watch.stop()

    def install(self, image: Image, *values: str, chart: Path = CHART) -> None:
        self._values = values
        options = (
            "--namespace",
            self.namespace,
            *image.settings,
            *values,
            "--wait",
            f"--timeout={timeouts.INSTALL_S:g}s",
        )
        try:
            helm("install", NAME, chart, *options)
        except CommandFailed as error:
            raise AssertionError(f"{error}\n{self.evidence()}") from None

    def apply_manifests(self, image: Image, overlay: Path, manifests: Path = MANIFESTS) -> None:
        """Install the plain manifests instead of the chart, with a Kustomize overlay in the empty folder `overlay`."""
        replaced = {"name": "localhost/raftq", "newName": image.repository}
        replaced |= {"digest": image.digest} if image.digest else {"newTag": image.tag}
        base = os.path.relpath(manifests.resolve(), overlay.resolve())
        (overlay / "kustomization.yaml").write_text(
            json.dumps({"namespace": self.namespace, "resources": [base], "images": [replaced]})
        )
        self.kubectl("apply", "--kustomize", str(overlay))
        self.wait_rolled_out()

    def upgrade(self, image: Image, *values: str, chart: Path = CHART) -> None:
        """With the values of the installation, and these."""
        helm("upgrade", NAME, chart, "--namespace", self.namespace, *image.settings, *self._values, *values)
        self._forget_objects()

    def roll_back(self, revision: int) -> None:
        helm("rollback", NAME, str(revision), "--namespace", self.namespace)
        self._forget_objects()

    def _forget_objects(self) -> None:
        """Another version of the chart may have other Services, and a new installation has other credentials."""
        for name in ("services", "_credentials", "client_access"):
            vars(self).pop(name, None)

    def scale(self, replicas: int) -> None:
        self.members = names(replicas)
        self.kubectl("scale", "statefulset", NAME, f"--replicas={replicas}")

    def stop(self) -> None:
        """Scale the StatefulSet to 0, and wait until its pods are gone. `members` stays as it is."""
        self.kubectl("scale", "statefulset", NAME, "--replicas=0")
        self.kubectl(
            "wait",
            "--for=delete",
            "pod",
            "--selector=app.kubernetes.io/name=raftq",
            f"--timeout={timeouts.RECOVERY_S:g}s",
        )

    def delete_all_volumes(self) -> None:
        """Leaves the StatefulSet without pods."""
        self.stop()
        self.kubectl("delete", "pvc", "--selector=app.kubernetes.io/name=raftq", f"--timeout={timeouts.CONDITION_S:g}s")

    def empty_bootstrap_record(self) -> None:
        self.kubectl("patch", "configmap", f"{NAME}-bootstrap", "--type=merge", '--patch={"data":null}')

    def lose_volume(self, member: str) -> None:
        """Delete the claim and the pod of a member, which comes back with an empty volume."""
        claims = json.loads(self.kubectl("get", "pvc", f"--selector={SELECTOR}", "--output", "json"))["items"]
        claim = next(name for each in claims if (name := each["metadata"]["name"]).endswith(f"-{member}"))
        self.kubectl("delete", "pvc", claim, "--wait=false")
        self.kubectl("delete", "pod", member, "--grace-period=1")

    def lose_all_volumes(self) -> None:
        """Delete all volumes, and allow that the pods bootstrap another cluster."""
        self.delete_all_volumes()
        patch = '{"data":{"cluster":null}}'
        self.kubectl("patch", "configmap", f"{NAME}-bootstrap", "--type", "merge", "--patch", patch)
        self.kubectl("scale", "statefulset", NAME, f"--replicas={len(self.members)}")

    def install_again(self, image: Image) -> None:
        """Uninstall the release, delete its volumes, and install it with the same values, as fast as possible."""
        helm("uninstall", NAME, "--namespace", self.namespace)
        self.kubectl("delete", "pods,pvc", f"--selector={SELECTOR}", "--grace-period=1", "--ignore-not-found")
        self.install(image, *self._values)
        self._forget_objects()

    def restart(self) -> None:
        """Replace all pods, one after the other."""
        self.kubectl("rollout", "restart", f"statefulset/{NAME}")
        self.wait_rolled_out()

    def evict(self, pod: str) -> int:
        """Request an eviction as a drain does, and return the HTTP status."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return self.access.api("POST", f"/api/v1/namespaces/{self.namespace}/pods/{pod}/eviction", eviction).status

    def wait_rolled_out(self) -> None:
        """Wait until every pod is ready and has the latest template."""
        words = ("rollout", "status", f"statefulset/{NAME}", f"--timeout={timeouts.RECOVERY_S:g}s")
        kubectl("--namespace", self.namespace, *words)

    def wait_node_proxies_replaced(self) -> None:
        """Wait until the node proxies are rolled out, and the earlier ones have ended."""
        self.kubectl("rollout", "status", f"daemonset/{NAME}-node-proxy", f"--timeout={timeouts.RECOVERY_S:g}s")
        ending = ("get", "pods", f"--selector={NODE_PROXIES}", "--output=jsonpath={..deletionTimestamp}")
        eventually(lambda: not self.kubectl(*ending), "the earlier node proxies to end", every_s=0.5)

    @contextmanager
    def without(self, kind: str, name: str) -> Iterator[None]:
        """Delete an object, and create it again at the end."""
        found = self.get(kind, name)
        kept = {key: value for key, value in found["metadata"].items() if key in ("name", "labels", "annotations")}
        self.kubectl("delete", kind, name)
        try:
            yield
        finally:
            self.kubectl("create", "--filename", "-", feed=json.dumps({**found, "metadata": kept}))

    def kubectl(self, *words: str, feed: str | None = None) -> str:
        return kubectl("--namespace", self.namespace, *words, feed=feed)

    def timed_log(self, pod: str, container: str) -> list[tuple[float, str]]:
        """Return the lines of a container's log, each with its time on this machine's monotonic clock."""
        lines = self.kubectl("logs", pod, "--container", container, "--timestamps").splitlines()
        offset = time.monotonic() - time.time()
        entries = (line.partition(" ") for line in lines)
        return [(datetime.fromisoformat(at).timestamp() + offset, text) for at, _, text in entries]

    def listed(self, kind: str, namespace: str | None = None) -> dict[str, Object]:
        """Return the leader's `services`, `elections` or `leases` by name. Waits for a leader that answers.

        Pass `namespace` if other tests use the same name, because an election outlasts its namespace.
        """

        def answer() -> Any:
            leader = self.leading()
            return leader and self.json(self.place(self.pods[leader.name]), f"/v1/{kind}")

        found = eventually(answer, f"the leader's list of {kind}")[kind]
        return {each["name"]: each for each in found if namespace is None or each["namespace"] == namespace}

    def get(self, kind: str, name: str) -> Object:
        found: Object = json.loads(self.kubectl("get", kind, name, "--output", "json"))
        return found

    # Objects

    @property
    def pods(self) -> State[Pod]:
        return {name: pod for name, pod in self.watch.pods.state.items() if name.rpartition("-")[0] == NAME}

    def node_of(self, pod: str) -> str:
        return str(self.get("pod", pod)["spec"]["nodeName"])

    def place(self, pod: Pod) -> Place:
        if pod.address is None:
            raise Unanswered(f"{pod.name} has no address yet")
        return Place("pods", self.namespace, pod.name, pod.address)

    @cached_property
    def services(self) -> dict[str, Place]:
        """Services with an address, by name."""
        shown = json.loads(self.kubectl("get", "services", "--output", "json"))["items"]
        return {
            name: Place("services", self.namespace, name, spec["clusterIP"], spec["ports"][0]["port"])
            for name, spec in ((each["metadata"]["name"], each["spec"]) for each in shown)
            if spec.get("clusterIP", "None") != "None"
        }

    @property
    def leader_services(self) -> tuple[str, ...]:
        return tuple(service for service in (BY_LABEL, DIRECT) if service in self.services)

    def secret(self, name: str) -> dict[str, str]:
        """Return the decoded values of a Secret, or nothing if it does not exist."""
        found = json.loads(self.kubectl("get", "secret", name, "--ignore-not-found", "--output", "json") or "{}")
        return {key: base64.b64decode(value).decode() for key, value in found.get("data", {}).items()}

    # Credentials

    @cached_property
    def _credentials(self) -> dict[str, str]:
        return self.secret(self.auth_secret)

    def generated(self, key: str) -> str:
        """Return the first line of a credential such as `admin-token`, or `""` if the release has none."""
        return self._credentials.get(key, "").partition("\n")[0].strip()

    @property
    def token(self) -> str:
        return self.generated("token")

    @property
    def ca(self) -> str:
        """The agents' CA certificate in PEM format, or `""` if they have generated none."""
        return self._credentials.get("ca.crt", "")

    @property
    def server_name(self) -> str:
        """A name in the agents' certificates."""
        return f"{NAME}.{self.namespace}.svc"

    @cached_property
    def client_access(self) -> Access:
        """How a remote client reaches the agents: with TLS if they have a CA."""
        return TlsAccess(self.access, self.ca, self.server_name) if self.ca else self.access

    # Reported state

    def json(self, place: Place, path: str, timeout_s: float = 2.0) -> Any:
        """Ask without TLS and without the token, which must be enough for everything but the document."""
        return _json_of(self.access.ask(place, "GET", path, timeout_s=timeout_s), f"{place.name}{path}")

    def ask(self, place: Place, method: str, path: str, value: Any = None, timeout_s: float = 2.0) -> Answer:
        """Send a request with the API token, as a remote client does. Raises `Unanswered`."""
        return self.client_access.ask(place, method, path, value, timeout_s, self.token)

    def read(self, place: Place, path: str, timeout_s: float = 2.0) -> Any:
        """Return the response to a `GET` with the API token. Raises `Unanswered` unless its status is 200."""
        return _json_of(self.ask(place, "GET", path, timeout_s=timeout_s), f"{place.name}{path}")

    def put(self, place: Place, key: str, value: Any, timeout_s: float = 2.0) -> Answer:
        return self.ask(place, "PUT", f"/v1/data/{key}", value, timeout_s)

    def status(self, name: str) -> Any:
        """`/v1/status` of a pod that runs."""
        what = f"the status of {name}"
        return eventually(lambda: self.json(self.place(self.pods[name]), "/v1/status"), what)

    def clusters(self) -> set[str]:
        """Ids of the clusters to which the pods belong."""
        return {self.status(name)["cluster"] for name in self.pods}

    def leader_state(self, pod: Pod, timeout_s: float = 1.0) -> Leader | None:
        """The leader state of a pod, if it reports that it leads."""
        word = self.json(self.place(pod), "/leader", timeout_s)
        return Leader(pod.name, word["term"]) if word["is_me"] and word["established"] else None

    def leading(self) -> Leader | None:
        """The pod that reports that it leads, with the highest term in case a frozen one still does."""
        words = []
        for pod in self.pods.values():
            try:
                words.append(self.leader_state(pod))
            except Unanswered:
                continue
        return max((word for word in words if word), key=lambda word: word.term, default=None)

    def all_unready_with(self, *values: str) -> bool:
        """Whether `/readyz` of each pod fails, and names these values."""
        bodies = []
        for pod in self.pods.values():
            try:
                answer = self.access.ask(self.place(pod), "GET", "/readyz")
            except Unanswered:
                continue
            if answer.status == 503:
                bodies.append(answer.body.decode())
        return len(bodies) == len(self.members) and all(value in body for body in bodies for value in values)

    def settled(self) -> Leader | None:
        """The leader, if all members and no others are ready, vote and are correctly labelled, and every Service of the
        leader routes to it without the help of the bridge."""
        pods, leader = self.pods, self.leading()
        if leader is None or set(pods) != set(self.members):
            return None
        roles = {name: "leader" if name == leader.name else "follower" for name in pods}
        well = all(
            pod.ready and not pod.terminating and pod.role == roles[name] and pod.term == str(leader.term)
            for name, pod in pods.items()
        )
        routed = all(
            {(each.pod, each.ready) for each in self.watch.lasting_endpoints(service)} == {(leader.name, True)}
            for service in self.leader_services
        )
        if not (well and routed):
            return None
        # Kubernetes shows a killed process as ready for a while, so ask the processes too.
        if any(self.access.ask(self.place(pod), "GET", "/readyz").status != 200 for pod in pods.values()):
            return None
        voters = self.json(self.place(pods[leader.name]), "/v1/status")["voters"]
        return leader if set(voters) == set(self.members) else None

    def wait_settled(self, within_s: float = timeouts.RECOVERY_S) -> Leader:
        """Wait until the release is `settled` and the bridge has no other pod than the leader. Return the leader."""

        def settled_with_bridge() -> Leader | None:
            leader = self.settled()
            return leader if leader and self.watch.is_bridge_settled(leader.name) else None

        what = f"{len(self.members)} ready pods with correct labels and routes, and a settled bridge"
        return eventually(settled_with_bridge, what, within_s, every_s=0.1)

    def wait_started_again(self, killed: Pod, within_s: float = timeouts.RECOVERY_S) -> None:
        """Wait until the API shows the restart. Until then it shows a killed process as ready."""

        def started_again() -> bool:
            return self.pods[killed.name].restarts > killed.restarts

        eventually(started_again, "the process started again", within_s)

    def replace_restarted_pods(self) -> None:
        """Replace the pods whose process has crashed, so that their restart back-off does not carry over."""
        for crashed in [pod for pod in self.pods.values() if pod.restarts]:
            self.kubectl("delete", "pod", crashed.name, "--grace-period=1")
            self.wait_settled()

    def wait_correctly_labelled(self, within_s: float = timeouts.CONDITION_S) -> Leader:
        """Wait until only the pod that leads has the leader label. Ignores readiness."""

        def correct() -> Leader | None:
            leader = self.leading()
            return leader if leader and [pod.name for pod in leaders(self.pods)] == [leader.name] else None

        return eventually(correct, "the leader label on the leader only", within_s)

    def wait_elected(self, after: Leader, within_s: float = timeouts.CONDITION_S) -> Leader:
        """Wait for another pod to lead. On a busy machine the old one may win more elections before it ends."""

        def elected() -> Leader | None:
            leader = self.leading()
            return leader if leader and leader.name != after.name and leader.term > after.term else None

        return eventually(elected, f"a leader after {after}", within_s, every_s=0.02)

    def transfer(self, successor: str) -> None:
        """Ask the leader to transfer its leadership, once."""
        leader = self.leading()
        if leader and leader.name != successor:
            place = self.place(self.pods[leader.name])
            self.ask(place, "POST", "/v1/transfer", {"to": successor}, 10.0)

    def wait_transferred(self, successor: str, within_s: float = timeouts.CONDITION_S) -> Leader:
        """Transfer the leadership until the successor leads: on a busy machine one attempt may fail."""

        def transferred() -> Leader | None:
            self.transfer(successor)
            leader = self.leading()
            return leader if leader and leader.name == successor else None

        return eventually(transferred, f"{successor} to lead", within_s)

    def assert_never_two_leaders(self) -> None:
        self.watch.assert_never_two_leaders(*self.leader_services)

    def assert_readers_follow_leader(self, since: float = 0.0) -> None:
        """Wait until the release has settled, and apply `RouteWatch.assert_readers_follow` to all its routes."""

        def leader() -> str | None:
            found = self.settled()
            return found.name if found else None

        self.watch.assert_readers_follow(leader, *self.leader_services, *self.user_services, since=since)

    def assert_routes_were_correct(self) -> None:
        """Check the whole history at the end of a test. The readers need a leader only if the release is healthy."""
        self.assert_never_two_leaders()
        try:
            is_healthy = self.settled() is not None
        except Unanswered:
            is_healthy = False
        if is_healthy:
            self.assert_readers_follow_leader()
        else:
            self.watch.assert_no_extra_gaps()

    def agents_may(self, verb: str, resource: str, name: str = "", namespace: str | None = None) -> bool:
        """Whether the ServiceAccount of the pods has a right in a namespace, by default its own. `resource` is followed
        by its API group, as in `leases.coordination.k8s.io`."""
        plural, _, group = resource.partition(".")
        attributes = {
            "verb": verb,
            "resource": plural,
            "group": group,
            "name": name,
            "namespace": self.namespace if namespace is None else namespace,
        }
        review = {"spec": {"user": f"system:serviceaccount:{self.namespace}:{NAME}", "resourceAttributes": attributes}}
        answer = self.access.api("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review).json()
        allowed: bool = answer["status"]["allowed"]
        return allowed

    # Faults

    def failover(
        self,
        fault: Callable[[], object],
        leader: Leader | None = None,
        within_s: float = timeouts.CONDITION_S,
        *,
        watch_s: float = 0.0,
    ) -> Failover:
        """Cause a fault, and measure when leadership, label and traffic have moved to another pod.

        `leader`: the one that the fault hits. Another one may lead by now. Default: the present leader.
        `watch_s`: for how long requests are still sent after the new leader's first answers.
        """
        before, services = leader or self.wait_settled(), self.leader_services
        ended, elected = threading.Event(), dict[Leader, float]()
        answered: dict[str, dict[str, float]] = {service: {} for service in services}
        missed_at = dict.fromkeys(services, 0.0)

        def watch_pod(name: str, events: EventStream) -> None:
            for word in events:
                if word["is_me"] and word["established"]:
                    elected.setdefault(Leader(name, word["term"]), time.monotonic())

        def watch_service(service: str) -> None:
            # Unless the caller watches, the new leader is asked less often, because it has enough to do.
            while not ended.wait(10 * _POLL_S if answered[service] and not watch_s else _POLL_S):
                try:
                    word = self.json(self.services[service], "/leader", 0.5)
                except Unanswered:
                    word = None
                if word and word["is_me"] and word["id"] != before.name:
                    answered[service].setdefault(word["id"], time.monotonic())
                else:
                    missed_at[service] = time.monotonic()

        def moved() -> Failover | None:
            """To the first leader for which all these times are known. Another one may have been elected since."""
            for successor, elected_at in elected.copy().items():
                name = successor.name
                if not all(name in found for found in answered.values()):
                    continue
                labelled = labelled_at(self.watch.pods.history, name, since=start)
                routes = {
                    service: Route(routed - start, answered[service][name] - start, missed_at[service] - start)
                    for service in services
                    if (routed := routed_at(self.watch.slices.history, service, name, since=start)) is not None
                }
                if labelled is not None and len(routes) == len(services):
                    return Failover(successor, elected_at - start, labelled - start, routes)
            return None

        others = [pod for pod in self.pods.values() if pod.name != before.name]
        streams = {pod.name: self.access.events(self.place(pod), "/v1/leader/events") for pod in others}
        threads = [threading.Thread(target=watch_pod, args=each) for each in streams.items()]
        threads += [threading.Thread(target=watch_service, args=(service,)) for service in services]
        for thread in threads:
            thread.start()
        try:
            start = time.monotonic()
            fault()
            found = eventually(moved, "another leader that answers through each of its Services", within_s)
            self.wait_correctly_labelled(within_s)
            time.sleep(watch_s)
            return moved() or found
        finally:
            ended.set()
            for stream in streams.values():
                stream.close()
            for thread in threads:
                thread.join()

    # Failure output

    def evidence(self) -> str:
        every_container = ("--all-containers", "--prefix", "--ignore-errors")
        wanted = [
            ("get", "pods,endpointslices,pvc", "--output", "wide", "--show-labels"),
            ("get", "events", "--sort-by=.lastTimestamp"),
            *(("logs", name, "--tail=100", "--timestamps", *every_container) for name in self.members),
            *(("logs", name, "--tail=30", "--previous", *every_container) for name in self.members),
        ]
        found = []
        for words in wanted:
            try:
                said = self.kubectl(*words)
            except CommandFailed as error:
                said = str(error)
            found.append(f"$ kubectl {' '.join(words)}\n{said}")
        for pod in self.pods.values():
            try:
                said = self.access.ask(self.place(pod), "GET", "/v1/status").body.decode()
            except Unanswered as error:
                said = str(error)
            found.append(f"$ GET {pod.name}/v1/status\n{said}")
        return "\n".join([*found, "labels according to the watch:", self.watch.story()])
