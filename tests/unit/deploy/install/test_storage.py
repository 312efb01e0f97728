from types import SimpleNamespace

import pytest

from deploy.commands import Refused
from deploy.install.storage import check_storage


def item(kind, name, **spec):
    return {"kind": kind, "metadata": {"name": name}, "spec": spec}


def storage_class(name, provisioner="example.org/disks", default="true", created="2020"):
    annotations = {"storageclass.kubernetes.io/is-default-class": default}
    metadata = {"name": name, "annotations": annotations, "creationTimestamp": created}
    return {"kind": "StorageClass", "metadata": metadata, "provisioner": provisioner}


def check(cluster, chart=(), wanted=None, nodes=3, pod=None, is_first=True, **spec):
    claim, template = item("", "data", storageClassName=wanted), {"spec": {"containers": [], **(pod or {})}}
    statefulset = item(
        "StatefulSet", "raftq", volumeClaimTemplates=[claim], template=template, **{"replicas": 3} | spec
    )
    context = SimpleNamespace(get=lambda kind, *_: [each for each in cluster if each["kind"] == kind])
    check_storage(context, "shop", [statefulset, *chart], [item("Node", "node")] * nodes, is_first=is_first)


MINIKUBE = storage_class("standard", "k8s.io/minikube-hostpath")
PREFERENCE = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100}]}
FAST = storage_class("fast", default="false")
BOUND = [item("PersistentVolumeClaim", f"data-raftq-{n}", volumeName="v") for n in (1, 2, 3)]
RESERVED = [item("PersistentVolume", "v", claimRef={"namespace": "shop", "name": f"data-raftq-{n}"}) for n in range(3)]


@pytest.mark.parametrize(
    ("cluster", "options"),
    [
        ([storage_class("standard")], {}),
        ([FAST], {"wanted": "fast"}),
        ([], {"wanted": "fast", "chart": [FAST]}),
        ([item("PersistentVolume", "v")], {}),
        ([item("PersistentVolume", "v", storageClassName="manual")], {"wanted": "manual"}),
        (RESERVED, {}),
        (BOUND, {"ordinals": {"start": 1}}),
        ([], {"replicas": 0}),
        ([MINIKUBE], {"nodes": 1}),
        ([MINIKUBE, storage_class("local-path", created="2021")], {}),
    ],
)
def test_pods_that_can_get_volumes_pass_silently(cluster, options, capsys):
    check(cluster, **options)
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("cluster", "options", "named"),
    [
        ([FAST], {}, "fast"),
        ([storage_class("standard")], {"wanted": "typo"}, "typo"),
        ([item("PersistentVolume", "v", storageClassName="manual")], {}, "StorageClass"),
        (BOUND, {}, "StorageClass"),
        (RESERVED[:2], {}, "StorageClass"),
        ([MINIKUBE], {}, "storage-provisioner-rancher"),
        ([MINIKUBE], {"pod": {"affinity": {"podAntiAffinity": PREFERENCE}}}, "storage-provisioner-rancher"),
    ],
)
def test_first_installation_without_usable_volumes_is_refused(cluster, options, named):
    with pytest.raises(Refused, match=named):
        check(cluster, **options)


@pytest.mark.parametrize(
    "options",
    [
        {"is_first": False},
        {"wanted": ""},
        {"replicas": 1},
        {"pod": {"nodeSelector": {"kubernetes.io/hostname": "minikube"}}},
        {"pod": {"affinity": {"nodeAffinity": PREFERENCE}}},
        {"pod": {"securityContext": {"runAsUser": 0}}},
    ],
)
def test_installation_that_may_work_only_gets_a_warning(options, capsys):
    check([MINIKUBE], **options)
    assert len(capsys.readouterr().err.splitlines()) == 1
