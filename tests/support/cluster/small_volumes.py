"""PersistentVolumes that a test can fill or freeze, for the fault-injecting cluster, whose nodes see this machine.

The cluster's own volumes share this machine's disk. Each of these volumes is a small file system of its own instead.
"""

import errno
import json
import secrets
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import cycle
from pathlib import Path

from tests.support.cluster.cluster_access import Object, kubectl, run
from tests.support.cluster.raftq_release import Release

_SIZE_MIB = 256
_FILLER = "filler"
_BLOCK = bytes(1 << 20)


class SmallVolumes:
    """Volumes of a StorageClass that nobody else uses. Each has the name of its folder."""

    def __init__(self, storage_class: str, folders: Sequence[Path]) -> None:
        self.values = (f"--set=persistence.storageClass={storage_class}", f"--set=persistence.size={_SIZE_MIB}Mi")
        """Helm values that put the agents' data on these volumes."""
        self._folders = {folder.name: folder for folder in folders}

    def fill(self, release: Release, pod: str) -> None:
        """Use up the free space of a pod's volume. The agent notices that when one of its writes fails."""
        folder = self._folder(release, pod)
        assert folder.is_mount(), f"{folder} is not mounted, so filling it would fill this machine's disk"
        try:
            with (folder / _FILLER).open("ab", buffering=0) as filler:
                for _ in range(_SIZE_MIB + 1):
                    filler.write(_BLOCK)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise

    def free(self, release: Release, pod: str) -> None:
        """Undo `fill`."""
        (self._folder(release, pod) / _FILLER).unlink(missing_ok=True)

    @contextmanager
    def frozen(self, release: Release, *pods: str) -> Iterator[None]:
        """Make every write to the volumes of these pods hang during the block. The volumes must be `freezable`."""
        with ExitStack() as undo:
            for folder in [self._folder(release, pod) for pod in pods]:
                assert folder.is_mount(), f"{folder} is not mounted, so freezing it would freeze this machine's disk"
                undo.callback(run, "fsfreeze", "--unfreeze", folder)
                run("fsfreeze", "--freeze", folder)
            yield

    def _folder(self, release: Release, pod: str) -> Path:
        claim = release.access.get(f"/api/v1/namespaces/{release.namespace}/persistentvolumeclaims/data-{pod}")
        return self._folders[claim["spec"]["volumeName"]]


@contextmanager
def small_volumes(count: int, *, freezable: bool = False, nodes: Sequence[str] = ()) -> Iterator[SmallVolumes]:
    """Create volumes, and remove them and their mounts at the end. Delete the pods that use them before then.

    With `nodes`, the volumes are local: they are tied to these nodes in turn, and bound when a pod is scheduled.
    """
    storage_class = f"e2e-small-{secrets.token_hex(3)}"
    with tempfile.TemporaryDirectory(prefix=f"{storage_class}-") as parent, ExitStack() as undo:
        folders = [Path(parent, f"{storage_class}-{number}") for number in range(count)]
        for folder in folders:
            folder.mkdir()
            undo.callback(_unmount, folder)  # before the mount, in case Ctrl-C comes right after it
            if freezable:
                _mount_image(folder)
            else:
                run("mount", "-t", "tmpfs", "-o", f"size={_SIZE_MIB}m,mode=755", storage_class, folder)
        names = [folder.name for folder in folders]
        undo.callback(kubectl, "delete", "persistentvolume", *names, "--wait=false", "--ignore-not-found")
        items = [_volume(storage_class, folder, node) for folder, node in zip(folders, cycle(nodes or [""]))]
        if nodes:
            undo.callback(kubectl, "delete", "storageclass", storage_class, "--ignore-not-found")
            items.append(_local_class(storage_class))
        kubectl("create", "--filename", "-", feed=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
        yield SmallVolumes(storage_class, folders)


def _mount_image(folder: Path) -> None:
    image = folder.with_suffix(".ext4")
    run("mkfs.ext4", "-q", image, f"{_SIZE_MIB}M")
    run("mount", "-o", "loop", image, folder)


def _unmount(folder: Path) -> None:
    if folder.is_mount():
        run("umount", "--lazy", folder)


def _local_class(name: str) -> Object:
    return {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": name},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    }


def _volume(storage_class: str, folder: Path, node: str) -> Object:
    rule: Object = {"operator": "In", "values": [node]} if node else {"operator": "Exists"}
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", **rule}]}
    spec = {
        "capacity": {"storage": f"{_SIZE_MIB}Mi"},
        "storageClassName": storage_class,
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": str(folder)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": folder.name}, "spec": spec}
