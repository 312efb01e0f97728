"""`raftq snapshot save` and `raftq snapshot backup` save backups of a running cluster."""

import errno
import os
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, BinaryIO

import typer

from raftq_k8s.cli.backups import sources as backups
from raftq_k8s.cli.backups.folder import BackupFile, BackupFolder
from raftq_k8s.cli.common.atomic_file import atomic_file
from raftq_k8s.cli.common.client_options import CommandClient, client_command
from raftq_k8s.cli.common.output import Exit, fail, print_result
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.state.machine import SnapshotDamaged

_STANDARD_OUTPUT = ("-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1")
"""File names that `raftq snapshot save` treats as standard output. For these names, it prints no summary line."""


@client_command()
async def save(
    client: CommandClient,
    as_json: bool,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="File to write, or - for standard output.")],
    force: Annotated[bool, typer.Option("--force", help="Replace an existing file.")] = False,
) -> int:
    """Save a backup of the running cluster's data to a snapshot file.

    The snapshot includes the replicated JSON document, and the client sessions
    that prevent duplicate writes. It has every write that was acknowledged before
    the command began. If no leader confirms that, the command saves the newest
    data that an agent has applied, if any, and the exit code is 3.

    The download is verified while it arrives. If it is damaged, the command fails
    and creates no file. On standard output or a pipe, the damaged bytes have
    already been written, so check the exit code.

    Even with --force, a valid snapshot is never replaced by an older one, or by an
    empty or unconfirmed one of another cluster. The exit code is then 1.
    """
    if str(file) in _STANDARD_OUTPUT:
        if sys.stdout.isatty():
            raise typer.BadParameter(
                "cannot write a binary snapshot to a terminal; specify a file or use a pipe", param_hint="'FILE'"
            )
        try:
            saved = await _download(client, sys.stdout.buffer)
        except SnapshotDamaged as error:
            return _fail_as_damaged(error, "discard the output")
        return 0 if saved.is_caught_up else _fail_as_stale(saved, "the output")
    if file.exists() and not force:
        raise typer.BadParameter(f"{file} already exists; choose another name or use --force", param_hint="'FILE'")
    try:
        with atomic_file(file) as opened:
            saved = await _download(client, opened)
            backups.check_replacement(file, opened, is_caught_up=saved.is_caught_up)
    except SnapshotDamaged as error:
        return _fail_as_damaged(error, f"discard the output in {file}" if file.is_fifo() else "nothing was saved")
    except backups.WorseBackup as reason:
        return fail(
            f"{file} was not replaced, because the new snapshot is {reason}. Check the cluster with "
            f"{selected().raftq('status')}. To save this snapshot anyway, choose another file name",
            Exit.FAILURE,
        )
    except OSError as error:
        return fail(f"cannot write {file}: {error.strerror}", Exit.FAILURE)
    print_result(as_json, _summarize(file, saved) | {"caught_up": saved.is_caught_up}, _describe_saved(file, saved))
    return 0 if saved.is_caught_up else _fail_as_stale(saved, str(file))


async def _download(client: CommandClient, file: BinaryIO) -> backups.Download:
    try:
        return await backups.download(client, await backups.choose_source(client), file)
    except backups.NothingApplied:
        message = (
            "nothing was saved, because no agent that responded has applied any data since it started. Try again when "
            f"{selected().raftq('status')} shows a leader. {_advise_without_leader()}"
        )
        raise typer.Exit(fail(message, Exit.UNAVAILABLE)) from None


def _fail_as_stale(saved: backups.Download, place: str) -> int:
    return fail(
        f"no leader has confirmed the snapshot, so {place} has only one member's copy (up to revision "
        f"{saved.header.index:,}), which may lack writes. Find the cause with {selected().raftq('status')}, and then "
        f"save another snapshot. {_advise_without_leader()}",
        Exit.UNAVAILABLE,
    )


def _advise_without_leader() -> str:
    return (
        "To get all data without a leader, read the volumes. On Kubernetes, stop the agents and save their data with "
        f"{selected().on_kubernetes('salvage DIR')} (see docs/recovery.md#you-have-only-volumes-or-archives). "
        "Elsewhere, stop an agent, and run raftq snapshot show VOLUME --document"
    )


def _summarize(file: Path, saved: backups.Download) -> dict[str, object]:
    return {"file": str(file), "bytes": saved.size_bytes, "applied_index": saved.header.index}


def _describe_saved(file: Path, saved: backups.Download) -> str:
    return f"{file}: {saved.size_bytes:,} bytes, up to revision {saved.header.index:,}"


def _fail_as_damaged(error: SnapshotDamaged, outcome: str) -> int:
    return fail(
        f"the download failed verification ({error}); {outcome}. Try again, and check the agent and any proxy in "
        "front of it",
        Exit.FAILURE,
    )


@client_command()
async def backup(
    client: CommandClient,
    as_json: bool,
    path: Annotated[Path, typer.Argument(metavar="FOLDER", help="Existing folder that holds the backups.")],
    keep: Annotated[int, typer.Option(min=1, metavar="N", help="Number of this cluster's backups to keep.")] = 7,
    wait: Annotated[
        int,
        typer.Option(
            min=0,
            max=86400,
            metavar="SECONDS",
            envvar="RAFTQ_BACKUP_WAIT",
            help="Keep trying for this long while the agents are unreachable or have no leader.",
        ),
    ] = 0,
) -> int:
    """Add a backup to a folder, and delete the oldest backups of the same cluster.

    The file's name has the cluster's ID and the time in UTC. The file gets that
    name only once it is verified, and a leader has confirmed that it has all
    acknowledged writes. Otherwise the command fails.

    Backups beyond --keep are also deleted before the download, so a lower number
    frees a full volume. The folder needs room for one backup more than --keep.

    Backups of other clusters are counted, but never deleted. A recovery or a new
    installation creates another cluster, so delete the former cluster's backups
    yourself when you no longer need them.
    """
    source = await backups.wait_for_source(client, wait)
    if source.confirmed_revision is None:
        return _fail_as_unconfirmed(source)
    folder = BackupFolder(path, await backups.cluster_of(client, source.server), keep)
    file = folder.new_path(datetime.now(UTC))
    try:
        folder.make_room(source.confirmed_revision)
        with atomic_file(file) as opened:
            saved = await backups.download(client, source, opened)
            if not saved.is_caught_up or saved.header.cluster != folder.cluster:
                raise typer.Exit(_fail_as_unconfirmed(source))
    except backups.NothingApplied:
        return _fail_as_unconfirmed(source)
    except SnapshotDamaged as error:
        return _fail_as_damaged(error, "nothing was saved")
    except OSError as error:
        return fail(f"cannot save a backup in {path}: {error.strerror}{_advise(error, folder)}", Exit.FAILURE)
    folder.prune(BackupFile(saved.header.index, file.name, folder.cluster))
    result = _summarize(file, saved) | {
        "cluster": folder.cluster,
        "deleted": [str(each) for each in folder.deleted],
        "other_clusters": folder.other_clusters(),
    }
    lines = [_describe_saved(file, saved), *(f"deleted {each}" for each in folder.deleted)]
    if folder.other_clusters():
        lines.append(f"{path} also has {_describe_other_clusters(folder)}")
    print_result(as_json, result, "\n".join(lines))
    return 0


def _fail_as_unconfirmed(source: backups.Source) -> int:
    return fail(
        f"no backup was saved, because no leader has confirmed that {source.server} has all writes; check the cluster "
        f"with {selected().raftq('status')}. To save what an agent has, run {selected().raftq('snapshot save FILE')}",
        Exit.UNAVAILABLE,
    )


def _advise(error: OSError, folder: BackupFolder) -> str:
    """Return the end of the message about an error in the folder: a remedy, or an empty string if none is known."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        others = f". The folder also has {_describe_other_clusters(folder)}" if folder.other_clusters() else ""
        return f"; enlarge the volume, or keep fewer backups{others}"
    if isinstance(error, PermissionError) and sys.platform != "win32":
        return f"; the user {os.geteuid()} must be able to read and write there"
    return ""


def _describe_other_clusters(folder: BackupFolder) -> str:
    counts = ", ".join(f"{count} of {cluster}" for cluster, count in folder.other_clusters().items())
    return f"backups of other clusters ({counts}), which raftq never deletes; delete those that you no longer need"
