"""The program that reads and changes one volume, in a temporary pod.

The command line sends this file's text to the pod, where it runs with the agents' image. That image can have any
version from 0.13.0 on. So the eight modules that this program imports from `raftq_k8s` are a protocol, together with
these names, their arguments, and the fields of their results:

- `agent.startup_tasks`: `restrict_join`, `write_recovery_record`
- `controllers.bootstrap.record`: `RecoveryRecord`
- `node.offline_recovery`: `read_backup_header`, `read_backup_state`, `start_from_backup`
- `release`: `VERSION`
- `storage.offline`: `archive_volume`, `finish_archiving`, `owner_of_volume`
- `storage.permissions`: `share_with_group`
- `storage.schema`: `sync_path`
- `storage.sqlite`: `SqliteVolume`

Do not move or rename them, and import nothing that 0.13.0 lacks. `tests/compatibility/test_rebuild.py` runs this
program with the source of each supported version. The imports are late, because reading a volume needs none of them.

Those images can have Python 3.11, so use only its syntax and its library, and no annotation that names a later
definition. The same test file parses this program as Python 3.11 would.

The request is one line of JSON on standard input. For the operation `stage`, a backup follows. The reply is one gzip
stream on standard output: a line of JSON, and for `send` the files that the line lists. gzip reveals a cut-off reply.

An operation continues if the command line is killed. So each one locks the volume, and can be repeated.
"""

import errno
import fcntl
import gzip
import io
import json
import os
import select
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

STAGING_FOLDER = "rebuild"
"""Holds the files of the new cluster until the old ones are archived."""

_DATABASE = "raftq.sqlite"
_FILES = (_DATABASE, "raftq.sqlite-wal", "raftq.watermark", "raftq.mark")
"""The files of a copy. The volume's other files include credentials, which must stay in the cluster."""
_SQLITE_LOCK = (510, (1 << 30) + 2)
"""Length and offset of the bytes that an agent locks in its database."""
_LOCK_WAIT_S = 120.0
_LINGER_S = 60.0


class Refused(Exception):
    """The operation has changed nothing. The message says why."""


def describe(data: Path) -> dict[str, Any]:
    """Return the image's version, the folders that have copies, and the other fields of `VolumeFacts`."""
    from raftq_k8s.release import VERSION

    released = [data / "raftq.reserve", *(data / STAGING_FOLDER).glob("*")]
    free_bytes = shutil.disk_usage(data).free + sum(each.stat().st_size for each in released if each.exists())
    folders = list(_find_copies(data))
    return {"version": VERSION, "folders": folders, "free_bytes": free_bytes, "recovered": _find_recovered(data)}


def _find_recovered(data: Path) -> str | None:
    """Return the cluster in `raftq.recovered`, which `switch` writes just before it moves the new files in."""
    with suppress(OSError, ValueError, LookupError, TypeError):
        if (data / _DATABASE).exists() and (data / "raftq.watermark").exists():
            return str(json.loads((data / "raftq.recovered").read_bytes())["cluster"])
    return None


def _find_copies(data: Path) -> dict[str, list[Path]]:
    """Return the files of each copy, by its folder. That is `.` for the volume itself, or else `archive/NAME`."""
    archives = sorted((data / "archive").iterdir()) if (data / "archive").is_dir() else []
    found = {os.path.relpath(each, data): _list_files(each) for each in (data, *archives) if each.is_dir()}
    if (data / "raftq.archiving").exists():  # a crash has left some files of an archive behind
        destination = f"archive/{(data / 'raftq.archiving').read_text().strip()}"
        found[destination] = [*found.get(destination, ()), *found.pop(".")]
    return {folder: files for folder, files in found.items() if files}


def _list_files(folder: Path) -> list[Path]:
    try:
        return [each for each in folder.iterdir() if each.name in _FILES]
    except PermissionError:
        return [folder / _DATABASE]  # reading it reports the error for this copy alone


def stage(data: Path, request: dict[str, Any], backup: bytes) -> None:
    """Create the volume of the new cluster's first member in the staging folder."""
    from raftq_k8s.node import offline_recovery
    from raftq_k8s.storage.permissions import share_with_group
    from raftq_k8s.storage.sqlite import SqliteVolume

    file = io.BytesIO(backup)
    header = offline_recovery.read_backup_header(file)
    state = offline_recovery.read_backup_state(file)
    staging = data / STAGING_FOLDER
    shutil.rmtree(staging, ignore_errors=True)
    try:
        staging.mkdir()
        share_with_group(staging)
        volume = SqliteVolume(staging, request["member"], reserve_bytes=0)
        offline_recovery.start_from_backup(volume, header, state, request["cluster"])
    except BaseException:
        shutil.rmtree(staging, ignore_errors=True)
        raise


def switch(data: Path, request: dict[str, Any]) -> dict[str, Any]:
    """Archive the volume, and let it join only the new cluster. The first member also gets the staged files."""
    from raftq_k8s.agent.startup_tasks import restrict_join, write_recovery_record
    from raftq_k8s.controllers.bootstrap.record import RecoveryRecord
    from raftq_k8s.storage.offline import archive_volume, finish_archiving, owner_of_volume
    from raftq_k8s.storage.schema import sync_path

    cluster = request["cluster"]
    staging = data / STAGING_FOLDER
    if request["is_first"]:
        owner = owner_of_volume(staging)
        if owner is None or owner.bootstrap_record is None or owner.bootstrap_record.cluster != cluster:
            raise Refused("another run of raftq rebuild has replaced the files of the new cluster")
    (data / "raftq.reserve").unlink(missing_ok=True)  # on a full volume, the following steps need its space
    archive = finish_archiving(data)
    restrict_join(data, cluster)  # this comes first, because an empty volume joins any cluster that it finds
    if _list_files(data):
        archive = archive_volume(data, f"before-{cluster}")
    if request["is_first"]:
        # With this record, the agent replaces the old cluster in the bootstrap ConfigMap, as after `raftq recover`.
        write_recovery_record(data, RecoveryRecord(cluster, request["replaces"]))
        for file in _list_files(staging):
            file.replace(data / file.name)
        sync_path(data)
    shutil.rmtree(staging, ignore_errors=True)
    return {"archive": None if archive is None else archive.name}


@contextmanager
def _locked(data: Path) -> Iterator[None]:
    """Wait for an operation of an earlier run. Raises `Refused` if it does not end, or if an agent has the volume."""
    folder = os.open(data, os.O_RDONLY)
    try:
        deadline = time.monotonic() + _LOCK_WAIT_S
        while not _try_lock(folder):
            if time.monotonic() > deadline:
                raise Refused("another run of raftq salvage or raftq rebuild is still using the volume")
            time.sleep(0.2)
        with suppress(FileNotFoundError, PermissionError), (data / _DATABASE).open("rb") as database:
            try:
                fcntl.lockf(database, fcntl.LOCK_SH | fcntl.LOCK_NB, *_SQLITE_LOCK)
            except BlockingIOError:
                raise Refused("an agent is still using the volume, although its pod is gone; check its node") from None
        yield
    finally:
        os.close(folder)


def _try_lock(folder: int) -> bool:
    try:
        fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _reply(result: dict[str, Any], files: list[io.BufferedReader] | None = None) -> None:
    stream = gzip.GzipFile(fileobj=sys.stdout.buffer, mode="wb", compresslevel=1)
    stream.write(json.dumps(result).encode() + b"\n")
    for file in files or ():
        shutil.copyfileobj(file, stream)
    stream.close()
    sys.stdout.buffer.flush()


def _serve(request: dict[str, Any], backup: bytes) -> None:
    data = Path(request["data"])
    with _locked(data):
        if request["operation"] == "describe":
            _reply(describe(data))
        elif request["operation"] == "send":
            files = [each.open("rb") for each in _find_copies(data)[request["folder"]]]
            _reply({"files": {Path(each.name).name: os.fstat(each.fileno()).st_size for each in files}}, files)
        elif request["operation"] == "stage":
            stage(data, request, backup)
            _reply({})
        else:
            _reply(switch(data, request))


def main() -> None:
    request = json.loads(sys.stdin.buffer.readline())
    backup = sys.stdin.buffer.read(request["backup_bytes"])
    try:
        _serve(request, backup)
    except Exception as error:
        is_full = isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)
        _reply({"error": "the volume is full" if is_full else str(error) or repr(error)})
    # Kubernetes can drop the end of the output when a process exits. So wait until the command line disconnects.
    select.select([sys.stdin], [], [], _LINGER_S)


if __name__ == "__main__":
    main()
