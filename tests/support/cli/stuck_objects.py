"""Objects of a release whose pods do not run, as Kubernetes 1.34 writes them, and what the doctor says of them."""

import gzip
import json
import re
from base64 import b64encode
from datetime import datetime

import yaml

from raftq_k8s.cli.common.suggestions import KubeContext
from raftq_k8s.cli.doctor.installation.diagnosis import diagnose
from raftq_k8s.cli.doctor.installation.snapshot import Events, ReleaseObjects, ReleaseSnapshot
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import Event, PersistentVolumeClaim, Pod, StatefulSet, StorageClass
from tests.support.cli.fixtures import selecting

IMAGE = "registry.example.org/raftq:0.2.0"
CREATED_AT = datetime.fromisoformat("2026-01-05T09:00:00Z").timestamp()
SHOP = KubeContext("shop")
LABELS = {"app.kubernetes.io/instance": "raftq", "app.kubernetes.io/name": "raftq"}


def metadata(name, **fields):
    return {
        "name": name,
        "namespace": "shop",
        "uid": f"uid-of-{name}",
        "resourceVersion": "812",
        "creationTimestamp": "2026-01-05T09:00:00Z",
        "labels": LABELS,
        **fields,
    }


def statefulset(replicas=3, helm_release="raftq"):
    annotations = {"meta.helm.sh/release-name": helm_release}
    return {"metadata": metadata("raftq", annotations=annotations), "spec": {"replicas": replicas}}


def condition(kind, status, **fields):
    return {
        "type": kind,
        "status": status,
        "lastProbeTime": None,
        "lastTransitionTime": "2026-01-05T09:00:01Z",
        **fields,
    }


def container(state, name="agent", image=IMAGE, last_state={}, ready=False):  # noqa: B006
    return {
        "name": name,
        "image": image,
        "imageID": "",
        "ready": ready,
        "restartCount": 1 if last_state else 0,
        "started": ready,
        "state": state,
        "lastState": last_state,
    }


RUNNING = {"running": {"startedAt": "2026-01-05T09:00:02Z"}}


def waiting(reason, message=None):
    return {"waiting": {"reason": reason} | ({"message": message} if message else {})}


BACK_OFF = waiting("CrashLoopBackOff", "back-off 10s restarting failed container=agent pod=raftq-0_shop(5eed)")


def terminated(code, reason="Error", **fields):
    return {"terminated": {"exitCode": code, "reason": reason, "containerID": "containerd://5eed", **fields}}


def pod(number, *containers, **fields):
    """On a node, with these containers."""
    ready = all(each["ready"] for each in containers)
    return {
        "metadata": metadata(f"raftq-{number}", **fields),
        "spec": {"nodeName": "worker-1", "containers": [{"name": each["name"]} for each in containers], "volumes": []},
        "status": {
            "phase": "Running" if ready else "Pending",
            "conditions": [condition("Ready", str(ready)), condition("PodScheduled", "True")],
            "containerStatuses": list(containers),
        },
    }


def ready_pod(number):
    return pod(number, container(RUNNING, ready=True))


def unscheduled_pod(number, message, reason="Unschedulable"):
    unscheduled = condition("PodScheduled", "False", reason=reason, message=message)
    return {"metadata": metadata(f"raftq-{number}"), "status": {"phase": "Pending", "conditions": [unscheduled]}}


def claim(number, phase="Pending", **spec):
    requested = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, **spec}
    return {"metadata": metadata(f"data-raftq-{number}"), "spec": requested, "status": {"phase": phase}}


def event(subject, reason, message, kind="Warning", last="2026-01-05T09:00:05Z"):
    return {
        "metadata": metadata(f"{subject}.187f{reason}"),
        "involvedObject": {"kind": "Pod", "namespace": "shop", "name": subject, "uid": f"uid-of-{subject}"},
        "reason": reason,
        "message": message,
        "type": kind,
        "count": 3,
        "firstTimestamp": "2026-01-05T09:00:01Z",
        "lastTimestamp": last,
        "eventTime": None,
    }


def storage_class(name, is_default=False):
    annotations = {"storageclass.kubernetes.io/is-default-class": "true"} if is_default else {}
    return {"metadata": metadata(name, annotations=annotations), "provisioner": "disk.example.org"}


def encode_record(record):
    """Encode a record as Helm does. The Kubernetes API adds a second layer of Base64."""
    return b64encode(gzip.compress(json.dumps(record).encode()))


def helm_record(status, description="", name="raftq"):
    info = {"first_deployed": "2026-01-05T09:00:00Z", "status": status, "description": description}
    return encode_record(
        {"name": name, "info": info, "chart": {"metadata": {"name": "raftq"}}, "config": None, "version": 1}
    )


def seen(pods=(), claims=(), events=(), classes=None, logs={}, replicas=None, helm=(), helm_release="raftq"):  # noqa: B006
    """One release. `logs`: by the name of the pod. `replicas`: default: as many as there are pods."""

    def read(objects, kind):
        return tuple(go_json.convert(each, kind) for each in objects)

    release = ReleaseObjects(
        name="raftq",
        statefulset=go_json.convert(
            statefulset(len(pods) if replicas is None else replicas, helm_release), StatefulSet
        ),
        pods=read(pods, Pod),
        claims=read(claims, PersistentVolumeClaim),
        events=Events(read(events, Event)),
        storage_classes=None if classes is None else read(classes, StorageClass),
        logs={(name, "agent"): log for name, log in logs.items()},
    )
    return ReleaseSnapshot(releases=(release,), helm=helm)


def diagnosis_of(snapshot, place=SHOP):
    with selecting(place):
        return diagnose(snapshot)


def findings(*objects, place=SHOP, **others):
    """What the doctor says of them. Arguments as for `seen`."""
    return diagnosis_of(seen(*objects, **others), place).findings


def advised_values(advice):
    """Return the Helm values that an advice prints for the values file, or `None`."""
    return yaml.safe_load("\n".join(re.findall(r"^  ( *\w+:(?: .*)?)$", advice, re.MULTILINE)))


def advised_steps(advice):
    """Return an advice's commands and its Helm upgrade in order. The latter is "upgrade" or "upgrade, no wait"."""
    steps = []
    for line in advice.splitlines():
        if line.startswith(("  kubectl ", "  helm ")):
            steps.append(line.strip())
        elif "upgrade the helm release" in line.lower():
            steps.append("upgrade, no wait" if "without --wait" in line else "upgrade")
    return steps


def only(found):
    """The single finding, as `CHECK: FOUND → ADVICE`."""
    [finding] = found
    return f"{finding.check}: {finding.found} → {finding.advice}"
