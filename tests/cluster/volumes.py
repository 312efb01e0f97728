"""The default StorageClass: a pool of folders that every node can mount, like network disks that attach at once."""

import shutil
from contextlib import suppress

from tests.cluster import api, host
from tests.cluster.layout import RUN
from tests.cluster.shell import Failure

_CLASS, _FOLDER = "local-pool", RUN / "volumes"
_ACCESS_MODES = {f"{_CLASS}-{each:02d}": "ReadWriteOnce" if each < 50 else "ReadWriteOncePod" for each in range(60)}


def create() -> None:
    storage_class = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": _CLASS, "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
        "reclaimPolicy": "Retain",
    }
    for name in _ACCESS_MODES:
        (_FOLDER / name).mkdir(parents=True)
    api.create(storage_class, *map(_volume, _ACCESS_MODES))


def _volume(name: str) -> object:
    any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    spec = {
        "capacity": {"storage": "1Gi"},
        "storageClassName": _CLASS,
        "persistentVolumeReclaimPolicy": "Retain",
        "accessModes": [_ACCESS_MODES[name]],
        "local": {"path": str(_FOLDER / name)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}


def recycle() -> None:
    """Empty the volumes whose claims were deleted and that no pod still mounts, and make them available again."""
    for volume in api.items("/api/v1/persistentvolumes?resourceVersion=0"):
        name = volume["metadata"]["name"]
        if name not in _ACCESS_MODES or volume["status"].get("phase") != "Released":
            continue
        if not any(source.endswith(f"/{_FOLDER.name}/{name}") for source, _ in host.mounts()):
            shutil.rmtree(_FOLDER / name, ignore_errors=True)
            (_FOLDER / name).mkdir(exist_ok=True)
            with suppress(Failure):  # the next call tries again
                api.request("PATCH", f"/api/v1/persistentvolumes/{name}", {"spec": {"claimRef": None}})
