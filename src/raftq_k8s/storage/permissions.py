"""Sets and checks the permissions of a volume's files. Access is limited to the files' owner and group.

In a pod, that group is `fsGroup`. Group access lets a pod that runs as a different user take over the volume.
Kubernetes does not always grant it: with `fsGroupChangePolicy: OnRootMismatch`, it corrects the files only if the
directory itself has the wrong group. Every file and directory is therefore made accessible to the group when it is
created, regardless of the umask.

Missing permissions cause misleading symptoms: SQLite reports an I/O error, which suggests a broken disk, and a file
that was left for the next startup appears to be missing. Permissions are therefore checked before anything is opened,
archived or deleted.
"""

import os
import stat
from contextlib import suppress
from pathlib import Path

from raftq_k8s.storage.volume import VolumeUnusable
from raftq_k8s.util import log_markers


class VolumeAccessDenied(VolumeUnusable):
    """This process lacks permission to read or write the volume. Change the owner or the mode of its files."""


def share_with_group(path: Path) -> None:
    """Give the owner and the group access to a new file or directory, and deny it to other users.

    A directory keeps its setgid bit. A failure is ignored, because some file systems do not support modes.
    """
    mode = path.stat().st_mode
    with suppress(OSError):
        path.chmod(0o770 | mode & stat.S_ISGID if stat.S_ISDIR(mode) else 0o660)


def check_access(directory: Path) -> None:
    """Check that this process may read and write the volume's directory and files. Raises `VolumeUnusable`."""
    try:
        is_directory = stat.S_ISDIR(directory.stat().st_mode)
    except FileNotFoundError:
        raise VolumeUnusable(f"volume {directory} does not exist: mount it, or create the directory") from None
    except OSError as error:
        raise VolumeUnusable(
            f"volume {directory} cannot be read ({error.strerror}): check how it is mounted"
        ) from error
    if not is_directory:
        raise VolumeUnusable(
            f"volume {directory} is not a directory; specify the directory that contains this member's state"
        )
    if not os.access(directory, os.R_OK | os.W_OK | os.X_OK):
        raise denial(directory)
    for path in sorted(directory.glob("raftq.*")):
        if not os.access(path, os.R_OK | os.W_OK) and path.exists():  # another process may have just removed it
            raise denial(path)


def denial(path: Path, *, only_reading: bool = False) -> VolumeUnusable:
    """Build the error that explains why this process cannot access `path`: a read-only mount or missing permissions.

    Set `only_reading` if no write access is needed. A read-only mount cannot be the cause then.
    """
    if not only_reading and os.statvfs(path).f_flag & os.ST_RDONLY:
        return VolumeUnusable(
            f"cannot write to {path}: its file system is read-only. Mount it read-write. If you already did, check the "
            "disk, because the kernel makes a file system read-only after disk errors"
        )
    found = path.stat()
    groups = ", ".join(map(str, sorted({os.getegid(), *os.getgroups()})))
    return VolumeAccessDenied(
        f"cannot access {path}: it belongs to user {found.st_uid} and group {found.st_gid} with mode "
        f"{stat.S_IMODE(found.st_mode):o}, but this process runs as user {os.geteuid()} with group {groups}. This "
        f"is not a sign of damage. {_remedy(found, found if path.is_dir() else path.parent.stat())}"
    )


def _remedy(denied: os.stat_result, directory: os.stat_result) -> str:
    """Return how to regain access to a file in `directory`, or to the directory itself.

    Kubernetes creates the directory for root, and `fsGroup` changes only its group. Another owner therefore suggests an
    application that takes over its volume whenever it starts, which also undoes `fsGroup`.
    """
    owner = denied.st_uid
    is_taken_over = owner == directory.st_uid and owner not in (0, os.geteuid())
    if is_taken_over:
        return (
            "An application that starts as root may have changed the owner. If the agent is its sidecar, "
            f"{log_markers.RUN_AS_OWNER} {owner}:{denied.st_gid}. If the application runs in the chart, give it a "
            "volume of its own (docs/route-to-leader.md#give-the-application-a-volume). For other causes, see "
            "docs/storage.md#permissions"
        )
    return (
        "Correct the owner or the mode with chown -R or chmod. In a pod, set fsGroup and fsGroupChangePolicy: Always, "
        "and then delete the pod, because Kubernetes applies them only to a new pod. If the error returns, another "
        "container changes the permissions, or the storage ignores fsGroup (see docs/storage.md#permissions)"
    )
