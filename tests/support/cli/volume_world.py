"""A Kubernetes namespace for `raftq salvage` and `raftq rebuild`, in which each PVC is a real folder.

`VolumeWorld` takes the place of the transport of `RemoteClient`. Its StatefulSet controller and its kubelet take one
step whenever the command polls, and so does its clock. The temporary pods really run the program that they are sent,
but in this process. The agents are a model: a cluster has a leader while agents run on most of its voters' volumes.
"""

import asyncio
import copy
import io
import json
import shutil
import sys
import zlib
from collections import defaultdict
from functools import cache
from pathlib import PurePosixPath
from tempfile import TemporaryFile
from types import SimpleNamespace
from unittest import mock

from raftq_k8s.agent.startup_tasks import read_join_restriction
from raftq_k8s.cli.rebuild import volume_program
from raftq_k8s.cli.rebuild.note import TEMPORARY_LABEL, read_note
from raftq_k8s.cli.sidecar.filter import SidecarOptions, add_sidecar
from raftq_k8s.kube.errors import KubeError, error_for_status
from raftq_k8s.release import VERSION
from tests.support.cli.backup_files import backup
from tests.support.cli.volume_copies import append_write, read_files, read_volume, write_volume
from tests.support.deploy.own_statefulset import STORE
from tests.support.deploy.rendered_chart import MANIFESTS, Objects, parse

CREDENTIAL = b"a-credential-that-stays-in-the-cluster"
BACKUP = {"seat": "sold"}
"""The document in the file `backup.raftq` on the operator's machine."""
_POLL_S = 4.0
_RUNNING = {"running": {}}


@cache
def _plain_manifests():
    return parse((MANIFESTS / "raftq.yaml").read_text())


def plain_statefulset():
    return copy.deepcopy(_plain_manifests().one("StatefulSet"))


def sidecar_statefulset(**options):
    """Return what `raftq sidecar` makes of a user's StatefulSet, whose volume the agent then shares."""
    return Objects(add_sidecar(parse(STORE), SidecarOptions("raftq:1", **options))[0]).one("StatefulSet")


@cache
def _compile(text):
    return compile(text, volume_program.__file__, "exec")


def run_program(text, request, attachment=b""):
    """Run the text of `volume_program.py` in this process, and return its standard output."""
    output = io.BytesIO()
    with TemporaryFile() as feed:
        feed.write(json.dumps(request).encode() + b"\n" + attachment)
        feed.seek(0)
        stdin = SimpleNamespace(buffer=feed, fileno=feed.fileno)
        with mock.patch.multiple(sys, stdin=stdin, stdout=SimpleNamespace(buffer=output)):
            exec(_compile(text), {"__name__": "__main__"})
    return output.getvalue()


def _merge(target, patch):
    for name, value in patch.items():
        if value is None:
            target.pop(name, None)
        elif isinstance(value, dict):
            _merge(target.setdefault(name, {}), value)
        else:
            target[name] = value


def _patch(manifest, patch):
    spec, version = json.dumps(manifest.get("spec")), manifest["metadata"]["resourceVersion"]
    if patch.get("metadata", {}).get("resourceVersion", version) != version:
        raise error_for_status(409, "the object has been modified")
    _merge(manifest, patch)
    manifest["metadata"]["resourceVersion"] = str(int(version) + 1)
    if json.dumps(manifest.get("spec")) != spec:
        manifest["metadata"]["generation"] = manifest["metadata"].get("generation", 0) + 1


def _admit_all(metadata):
    return None


async def _continue(step):
    pass


class VolumeWorld:
    def __init__(self, root, statefulset, logs):
        """Start with one agent for each of `logs`, in the cluster `old`. `volume_copies.py` has their notation."""
        self.root = root
        self.now = 0.0
        self.objects = defaultdict(dict)
        """Manifests by the plural of their kind, and by name."""
        self.denied = set()
        """Permissions that the user lacks, such as `create pods/exec`."""
        self.policy = _admit_all
        """A function that gets a temporary pod's manifest, and returns the message with which admission refuses it."""
        self.exec_errors = {}
        """The error with which each exec fails, by the name of the pod."""
        self.unschedulable = set()
        """Names of pods that fit on no node."""
        self.scheduler_message = "0/3 nodes are available"
        self.missing_images = set()
        """Images that no node can pull."""
        self.quota = 100
        """The number of pods that may exist."""
        self.unmountable = set()
        """Names of PVCs."""
        self.mount_failure = "FailedMount", "MountVolume.SetUp failed: wrong fs type"
        """The reason and the message of the Event about a pod with such a PVC."""
        self.lost_pods = set()
        """Names of pods that never finish terminating."""
        self.crashing = set()
        """Names of pods whose agents never run."""
        self.learners = 0
        """The number of members that never become voters."""
        self.version = VERSION
        """The version that the agents report."""
        self.steps = []
        """The writes to Kubernetes and the operations on volumes that have taken effect."""
        self.received = b""
        """Everything that the temporary pods have sent to the operator's machine."""
        self.before = self.after = _continue
        """Coroutine functions that get the name of each step."""
        self.before_asking = _continue
        """A coroutine function that gets the name of each pod in whose agent's container a command is to run."""
        self._uids = 0
        self.name = statefulset["metadata"]["name"]
        self.members = [f"{self.name}-{each}" for each in range(len(logs))]
        statefulset["spec"]["replicas"] = len(logs)
        self.add("statefulsets", statefulset)
        self.settle()
        for member, log in zip(self.members, logs, strict=True):
            self.write_volume(member, log)
            for name in ("raftq.secret", "raftq.token"):
                (self.data(member) / name).write_bytes(CREDENTIAL)
        self.record_cluster("old", term=1)
        self.machine.mkdir()
        (self.machine / "backup.raftq").write_bytes(backup("saved", 7, json.dumps(BACKUP).encode()))

    def clone(self, root):
        """Return a copy of the namespace, the volumes and the operator's files. Nothing runs in the copy."""
        shutil.copytree(self.root, root)
        kept = {"root": root, "before": _continue, "after": _continue, "received": b"", "steps": []}
        clone = copy.copy(self)
        vars(clone).update(kept, **copy.deepcopy({key: value for key, value in vars(self).items() if key not in kept}))
        return clone

    # ---------------------------------------------------------------------------------------------------------- objects

    @property
    def machine(self):
        """The working directory on the operator's machine."""
        return self.root / "machine"

    @property
    def statefulset(self):
        return self.objects["statefulsets"][self.name]

    @property
    def replicas(self):
        return self.statefulset["spec"]["replicas"]

    @property
    def note(self):
        metadata = self.statefulset["metadata"]
        return read_note(metadata.get("annotations", {}), metadata.get("generation", 0))

    @property
    def pods(self):
        return self.objects["pods"]

    @property
    def claims(self):
        return self.objects["persistentvolumeclaims"]

    @property
    def temporary_pods(self):
        return sorted(name for name, pod in self.pods.items() if TEMPORARY_LABEL in pod["metadata"]["labels"])

    @property
    def agents(self):
        """The names of the pods in which an agent runs."""
        return sorted(name for name in self.pods if self._runs(name, "agent"))

    def add(self, plural, manifest):
        self._uids += 1
        manifest["metadata"] |= {"uid": f"uid-{self._uids}", "resourceVersion": "1"}
        self.objects[plural][manifest["metadata"]["name"]] = manifest
        return manifest

    def warn(self, subject, reason, message):
        """Record a warning Event about an object."""
        metadata = subject["metadata"]
        event = {"metadata": {"name": metadata["name"]}, "involvedObject": {"uid": metadata["uid"]}, "type": "Warning"}
        self.add("events", event | {"reason": reason, "message": message})

    def change(self, patch):
        """Patch the StatefulSet as another client would."""
        _patch(self.statefulset, patch)

    def record_cluster(self, cluster, term, recovered_from=""):
        record = {"members": {each: f"volume-of-{each}" for each in self.members}, "firstTerm": 1}
        data = {"cluster": cluster, "record": json.dumps(record), "term": str(term), "recovered-from": recovered_from}
        self.add("configmaps", {"metadata": {"name": f"{self.name}-bootstrap"}, "data": data})

    def scale(self, replicas):
        self.change({"spec": {"replicas": replicas}})
        self.settle()

    # ---------------------------------------------------------------------------------------------------------- volumes

    @property
    def _mount(self):
        pod = self.statefulset["spec"]["template"]["spec"]
        [agent] = [each for each in (*pod["containers"], *pod.get("initContainers", ())) if each["name"] == "agent"]
        return next(each for each in agent["volumeMounts"] if each["mountPath"] == "/data")

    def claim_of(self, member):
        return f"{self._mount['name']}-{member}"

    def data(self, member):
        """Return the folder that the agent of `member` sees as /data."""
        return self.root / "volumes" / self.claim_of(member) / self._mount.get("subPath", "")

    def write_volume(self, member, log, folder=".", **options):
        return write_volume(self.data(member) / folder, member, log, **{"members": self.members} | options)

    def stored(self, member):
        return read_volume(self.data(member))

    def archives(self, member):
        return [read_volume(each) for each in sorted(self.data(member).glob("archive/*"))]

    def files(self):
        return read_files(self.root / "volumes")

    def lose_volume(self, member):
        """Delete a member's PVC and its pod."""
        self.pods.pop(member, None)
        del self.claims[self.claim_of(member)]
        shutil.rmtree(self.root / "volumes" / self.claim_of(member))

    # ----------------------------------------------------------------------------------------------------------- agents

    def leaders(self):
        """Return the leader of each cluster that has a quorum, by the cluster's ID."""
        running = {name: stored for name in self.agents if (stored := self.stored(name))}
        return {
            stored.cluster: name
            for name, stored in reversed(running.items())
            if 2 * sum(each in running and running[each].cluster == stored.cluster for each in stored.voters)
            > len(stored.voters)
        }

    def write(self, cluster, key):
        """Write a key as a client of `cluster` would."""
        append_write(self.data(self.leaders()[cluster]), key)

    def _status(self, pod):
        stored = self.stored(pod)
        if stored is None:
            return {"version": self.version}

        def joins(name):
            own = self.stored(name)
            return (own.cluster if own else read_join_restriction(self.data(name))) in (None, stored.cluster)

        members = [{"name": name, "role": "follower"} for name in self.agents if joins(name)]
        facts = {"cluster": stored.cluster, "leader": self.leaders().get(stored.cluster), "term": stored.term}
        return facts | {"version": self.version, "voters": len(members) - self.learners, "members": members}

    def _listing(self, pod):
        cluster = self.stored(pod).cluster
        copies = [each for each in map(self.stored, self.agents) if each and each.cluster == cluster]
        return {"revision": max(each.revision for each in copies), "keys": {}}

    # ------------------------------------------------------------------------------------------------------ controllers

    def settle(self):
        for _ in range(4):
            self._tick()

    def _tick(self):
        self.now += _POLL_S
        for name, pod in list(self.pods.items()):
            if "deletionTimestamp" not in pod["metadata"]:
                self._start_pod(pod)
            elif name not in self.lost_pods:
                del self.pods[name]
        spec = self.statefulset["spec"]
        wanted = [f"{self.name}-{each}" for each in range(self.replicas)]
        is_blocked = spec.get("podManagementPolicy") != "Parallel" and self.crashing & self.pods.keys()
        for name in self.pods.keys() - {*wanted, *self.temporary_pods}:
            if not is_blocked and name.rpartition("-")[0] == self.name:
                self.pods[name]["metadata"]["deletionTimestamp"] = "2026-01-05T09:00:00Z"
        for name in wanted:
            if name not in self.pods:
                self._create_member(name, spec)

    def _create_member(self, name, spec):
        volumes = []
        for template in spec["volumeClaimTemplates"]:
            claim = f"{template['metadata']['name']}-{name}"
            volumes.append({"name": template["metadata"]["name"], "persistentVolumeClaim": {"claimName": claim}})
            if claim not in self.claims:
                self.add("persistentvolumeclaims", {"metadata": {"name": claim}})
        pod = spec["template"]["spec"]
        containers = [*pod["containers"], *pod.get("initContainers", ())]
        own = {"containers": [{"name": each["name"], "image": each["image"]} for each in containers]}
        metadata = {"name": name, "labels": spec["template"]["metadata"]["labels"]}
        self.add("pods", {"metadata": metadata, "spec": own | {"volumes": volumes}})

    def _start_pod(self, pod):
        name = pod["metadata"]["name"]
        claims = [each["persistentVolumeClaim"]["claimName"] for each in pod["spec"].get("volumes", ())]
        if "containerStatuses" in pod.get("status", {}) or pod.get("status", {}).get("phase") == "Failed":
            return
        if name in self.unschedulable:
            condition = {"type": "PodScheduled", "status": "False", "message": self.scheduler_message}
            pod["status"] = {"phase": "Pending", "conditions": [condition]}
            return
        pod["spec"]["nodeName"] = "worker-1"
        if not self.claims.keys() >= set(claims):
            return
        if self.unmountable.intersection(claims):
            self.warn(pod, *self.mount_failure)
            return
        for claim in claims:
            self.claims[claim]["status"] = {"phase": "Bound"}
        if claims:
            self.data(name).mkdir(parents=True, exist_ok=True)
        pod["status"] = {"phase": "Running", "containerStatuses": list(map(self._start, pod["spec"]["containers"]))}

    def _start(self, container):
        image = container.get("image", "")
        state = {"waiting": {"reason": "ImagePullBackOff"}} if image in self.missing_images else _RUNNING
        return {"name": container["name"], "image": image, "state": state}

    def _runs(self, pod, container):
        statuses = self.pods.get(pod, {}).get("status", {}).get("containerStatuses", ())
        is_crashing = container == "agent" and pod in self.crashing
        return not is_crashing and any(each["name"] == container and each["state"] == _RUNNING for each in statuses)

    # ------------------------------------------------------------------------------------------------------- the client

    async def call(self, request, decode):
        await asyncio.sleep(0)  # like a real request, this one lets signals and cancellations through
        body = json.loads(request.body or "null")
        if request.path.endswith("/selfsubjectaccessreviews"):
            asked = body["spec"]["resourceAttributes"]
            permission = f"{asked['verb']} {asked['resource']}/{asked['subresource']}".rstrip("/")
            return decode(json.dumps({"status": {"allowed": permission not in self.denied}}).encode())
        plural, _, name = request.path.partition("/namespaces/shop/")[2].partition("/")
        query = request.query or {}
        if request.method == "GET":
            result = self._find(plural, name) if name else self._list(plural, query)
        elif "dryRun" in query:
            result = self._admit(plural, body)
        else:
            step = f"{request.method} {plural}/{name or body['metadata']['name']}"
            await self.before(step)
            result = self._change(request.method, plural, name, body)
            self.steps.append(step)
            await self.after(step)
        return decode(json.dumps(result).encode())

    def _find(self, plural, name):
        if name not in self.objects[plural]:
            raise error_for_status(404, f'{plural} "{name}" not found')
        return self.objects[plural][name]

    def _list(self, plural, query):
        if f"list {plural}" in self.denied:
            raise error_for_status(403, f"{plural} is forbidden")
        if plural == "pods":
            self._tick()
        items = list(self.objects[plural].values())
        if selector := query.get("labelSelector"):
            items = [each for each in items if tuple(selector.split("=")) in each["metadata"]["labels"].items()]
        if selector := query.get("fieldSelector"):
            items = [each for each in items if f"involvedObject.uid={each['involvedObject']['uid']}" in selector]
        return {"items": items}

    def _admit(self, plural, manifest):
        if plural == "pods" and (refusal := self.policy(manifest)):
            raise error_for_status(403, refusal)
        if plural == "pods" and len(self.pods) >= self.quota:
            raise error_for_status(403, "pods is forbidden: exceeded quota: all")
        if manifest["metadata"]["name"] in self.objects[plural]:
            raise error_for_status(409, f"{plural} already exists")
        return manifest

    def _change(self, method, plural, name, body):
        if method == "POST":
            return self.add(plural, self._admit(plural, body))
        found = self._find(plural, name)
        if method == "PATCH":
            _patch(found, body)
        elif body["preconditions"]["uid"] != found["metadata"]["uid"]:
            raise error_for_status(409, "the uid differs")
        else:
            assert plural == "pods", "the commands delete nothing else"
            found["metadata"]["deletionTimestamp"] = "2026-01-05T09:00:00Z"
        return found

    async def stream_command(self, pod, container, command, feed, silence_s):
        await asyncio.sleep(0)
        if container == "agent":
            await self.before_asking(pod)
            self._tick()
        if pod in self.exec_errors:
            raise self.exec_errors[pod]
        if not self._runs(pod, container):
            raise KubeError(f"the container {container} of the pod {pod} is not running")
        if container == "agent":
            yield json.dumps(self._status(pod) if command[1] == "status" else self._listing(pod)).encode()
            return
        sent = io.BytesIO(b"".join(feed))
        text = sent.read(int(command[-1]))
        request = json.loads(sent.readline())
        request["data"] = str(self._resolve(pod, request["data"]))
        step = f"{request['operation']} {pod}"
        await self.before(step)
        output = run_program(text, request, sent.read())
        self.received += zlib.decompress(output, zlib.MAX_WBITS | 16)
        self.steps.append(step)
        await self.after(step)
        yield output[:100]
        yield output[100:]

    def _resolve(self, pod, path):
        """Return the folder that a temporary pod has mounted at `path`."""
        spec = self.pods[pod]["spec"]
        [mount] = spec["containers"][0]["volumeMounts"]
        [claim] = [each["persistentVolumeClaim"] for each in spec["volumes"] if each["name"] == mount["name"]]
        below = PurePosixPath(path).relative_to(mount["mountPath"])
        return self.root / "volumes" / claim["claimName"] / mount.get("subPath", "") / below
