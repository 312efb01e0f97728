"""File permissions of a volume: only the owner and the directory's group may access its files.

In a pod, that group is `fsGroup`, so a pod with a different user and the same group can take over the volume.
Kubernetes does not ensure this: with `fsGroupChangePolicy: OnRootMismatch`, it corrects the files only if the directory
itself has the wrong group. Every file and directory is therefore made accessible to the group when it is created,
regardless of the umask.

Missing permissions cause misleading symptoms: SQLite reports an I/O error, which suggests a broken disk, and a file
that was left for the next startup appears to be missing. Permissions are therefore checked before anything is opened,
archived or deleted.
"""

import os
import stat
from contextlib import suppress
from pathlib import Path

from raftq_k8s.storage.volume import VolumeUnusable


class VolumeAccessDenied(VolumeUnusable):
    """This process may not read and write the volume. Nothing is damaged: change the owner or the mode of the files."""


def share_with_group(path: Path) -> None:
    """Set the mode of a new file to 0660, or of a new directory to 0770 while keeping its setgid bit.

    A failure to set the mode is ignored, because some file systems do not support modes.
    """
    mode = path.stat().st_mode
    with suppress(OSError):
        path.chmod(0o770 | mode & stat.S_ISGID if stat.S_ISDIR(mode) else 0o660)


def check_access(directory: Path) -> None:
    """Raise `VolumeUnusable` unless this process may read and write the directory and the files of the volume."""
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


def denial(path: Path) -> VolumeUnusable:
    """Return the error to raise for an existing file or directory that this process cannot read and write."""
    if os.statvfs(path).f_flag & os.ST_RDONLY:
        return VolumeUnusable(
            f"{path} is on a file system that is mounted read-only; mount it read-write. If it was mounted "
            "read-write, the kernel has remounted it because of errors; in that case, check the disk"
        )
    found = path.stat()
    groups = ", ".join(map(str, sorted({os.getegid(), *os.getgroups()})))
    return VolumeAccessDenied(
        f"{path} belongs to user {found.st_uid} and group {found.st_gid} with mode {stat.S_IMODE(found.st_mode):o}, "
        f"which denies access to this process (user {os.geteuid()}, group {groups}). Nothing is damaged. Change the "
        "owner with chown -R or, in a pod, set fsGroup and fsGroupChangePolicy: Always"
    )
