"""`raftq snapshot` backs up and restores a cluster. `raftq storage` checks the volume of a stopped agent."""

import errno
import json as json_module
import os
import secrets
import shlex
import sys
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, BinaryIO, NamedTuple

import msgspec
import typer
from rich.console import Console
from rich.markup import escape

from raftq_k8s.agent.startup_tasks import write_recovery_record
from raftq_k8s.cli import backups
from raftq_k8s.cli.backup_folder import BackupFile, BackupFolder
from raftq_k8s.cli.common.atomic_file import atomic_file
from raftq_k8s.cli.common.client_options import AsJson, CommandClient, client_command
from raftq_k8s.cli.common.output import Exit, Panel, fail, format_bytes, print_result, warn
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.config.resolve import split_member_name
from raftq_k8s.config.settings import ConfigError
from raftq_k8s.controllers.bootstrap.record import RecoveryRecord
from raftq_k8s.node import offline_recovery
from raftq_k8s.node.offline_recovery import BackupHeader
from raftq_k8s.raft.bootstrap import VolumeNotRecoverable
from raftq_k8s.raft.types import ClusterId, Index, MemberId
from raftq_k8s.state.machine import SnapshotDamaged, StateMachine
from raftq_k8s.storage.integrity import create_watermark
from raftq_k8s.storage.offline import ARCHIVE_FOLDER, VolumeReport, copied_volume, inspect_volume
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import VolumeUnusable, WriteFailed

_DAMAGED = (SnapshotDamaged, VolumeNotRecoverable, VolumeUnusable, WriteFailed)
_STANDARD_OUTPUT = ("-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1")
"""File names that `raftq snapshot save` treats as standard output. For these names, it prints no summary line."""
_READ_THE_VOLUME = (
    "To export all data on an agent's volume without a leader, stop the agent, mount its volume at DIR, and run "
    "raftq snapshot show DIR --document (see docs/backup.md#export-the-document-without-a-quorum)"
)

commands = typer.Typer()
snapshot = typer.Typer(name="snapshot", help="Back up and restore the replicated JSON document.", no_args_is_help=True)
storage = typer.Typer(name="storage", help="Check the volume of a stopped agent.", no_args_is_help=True)
commands.add_typer(snapshot, rich_help_panel=Panel.STATE)
commands.add_typer(storage, rich_help_panel=Panel.MAINTENANCE)


@snapshot.command(epilog="For example:  [bold]raftq snapshot save backup.raftq[/]")
@client_command()
async def save(
    client: CommandClient,
    as_json: bool,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="File to write, or - for standard output.")],
    force: Annotated[bool, typer.Option("--force", help="Replace an existing file.")] = False,
) -> int:
    """Save a backup of the running cluster's data to a snapshot file.

    The snapshot includes the replicated JSON document, and the client sessions
    that prevent duplicate writes. The snapshot comes from the first agent that
    has caught up with a leader. If none has, the command saves the newest data
    that an agent has applied, and warns that writes may be missing. If no agent
    has applied anything since it started, the exit code is 3.

    The download is verified while it arrives. If it is damaged, the command fails
    and creates no file. On standard output or a pipe, the damaged bytes have
    already been written, so check the exit code.

    Even with --force, a valid snapshot is never replaced by an older one, or by an
    empty document of another cluster. The exit code is then 1.
    """
    if str(file) in _STANDARD_OUTPUT:
        if sys.stdout.isatty():
            raise typer.BadParameter(
                "cannot write a binary snapshot to a terminal; specify a file or use a pipe", param_hint="'FILE'"
            )
        try:
            await _download(client, sys.stdout.buffer)
        except SnapshotDamaged as error:
            return _fail_as_damaged(error, "discard the output")
        return 0
    if file.exists() and not force:
        raise typer.BadParameter(f"{file} already exists; choose another name or use --force", param_hint="'FILE'")
    try:
        with atomic_file(file) as opened:
            saved = await _download(client, opened)
            backups.check_replacement(file, opened)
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
    result = {
        "file": str(file),
        "bytes": saved.size_bytes,
        "applied_index": saved.header.index,
        "caught_up": saved.is_caught_up,
    }
    print_result(as_json, result, _describe_saved(file, saved))
    return 0


async def _download(client: CommandClient, file: BinaryIO) -> backups.Download:
    """Write a snapshot to `file`, and warn unless it has every write that was acknowledged before this call."""
    source = await backups.choose_source(client)
    try:
        saved = await backups.download(client, source, file)
    except backups.NothingApplied:
        message = (
            "nothing was saved, because no agent that responded has applied any data since it started. Try again when "
            f"{selected().raftq('status')} shows a leader. {_READ_THE_VOLUME}"
        )
        raise typer.Exit(fail(message, Exit.UNAVAILABLE)) from None
    if not saved.is_caught_up:
        warn(
            f"{source.server} could not confirm that it has caught up with a leader, so this snapshot (up "
            f"to revision {saved.header.index:,}) may lack writes or be empty. To find a member with newer data, "
            f"run {selected().raftq('status')}. {_READ_THE_VOLUME}"
        )
    return saved


def _describe_saved(file: Path, saved: backups.Download) -> str:
    return f"{file}: {saved.size_bytes:,} bytes, up to revision {saved.header.index:,}"


def _fail_as_damaged(error: SnapshotDamaged, outcome: str) -> int:
    return fail(
        f"the download failed verification ({error}); {outcome}. Try again, and check the agent and any proxy in "
        "front of it",
        Exit.FAILURE,
    )


@snapshot.command(epilog="For example:  [bold]raftq snapshot backup /backups --keep 7[/]")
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
    result = {
        "file": str(file),
        "bytes": saved.size_bytes,
        "applied_index": saved.header.index,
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


class _Contents(NamedTuple):
    heading: BackupHeader
    state: StateMachine
    volume: VolumeReport | None = None
    """The inspection of the volume, or `None` for a snapshot file."""


@snapshot.command(
    epilog="Summarize a backup:   [bold]raftq snapshot show backup.raftq[/]\n\n"
    "Export its document:  [bold]raftq snapshot show backup.raftq --document > document.json[/]\n\n"
    "Summarize a volume:   [bold]raftq snapshot show /data[/]"
)
def show(
    path: Annotated[
        Path,
        typer.Argument(
            metavar="FILE|DIR", help="Snapshot file, - for standard input, or the volume of a stopped agent."
        ),
    ],
    document: Annotated[bool, typer.Option("--document", help="Print only the document, as JSON.")] = False,
    json: AsJson = False,
) -> None:
    """Verify a snapshot file or the volume of a stopped agent, and summarize its contents.

    Nothing is changed. The exit code is 1 if the snapshot or volume is damaged,
    or if the volume is empty or in use by an agent.

    A copy of a running agent's files usually lacks the last writes, and no agent
    starts on it. If it has no other damage, the command still prints the summary
    or the document, with a warning and the exit code 1.
    """
    try:
        contents = _read_volume(path) if path.is_dir() else _Contents(*backups.read_input(path))
    except OSError as error:
        # A volume is read from a temporary copy. If copying fails for lack of space, the destination is at fault.
        culprit = error.filename2 if error.errno == errno.ENOSPC and error.filename2 else path
        raise typer.Exit(fail(f"{culprit}: {error.strerror or error}", Exit.USAGE)) from None
    except _DAMAGED as error:
        raise typer.Exit(fail(f"{backups.input_name(path)}: {error}", Exit.FAILURE)) from None
    if document:
        if backups.count_keys(contents.state.document) == 0:
            warn(f"this document of cluster {contents.heading.cluster} is empty")
        sys.stdout.buffer.write(contents.state.document.whole()[0] + b"\n")
    elif json:
        print(json_module.dumps(_summarize(contents)))
    else:
        _print_contents(path, contents)
    if contents.volume is not None and contents.volume.lacks_last_writes:
        warn(
            f"the last writes are missing from this document, and no agent can start on {path}, because "
            f"{contents.volume.problems[0]}"
        )
        raise typer.Exit(Exit.FAILURE)


def _read_volume(directory: Path) -> _Contents:
    report = inspect_volume(directory)
    if not report.sound and not _has_older_document(report):
        raise VolumeUnusable(
            f"the volume is damaged: {report.problems[0]}; for details, run raftq storage check {directory}"
        )
    if report.member is None or report.cluster is None or report.term is None:
        archives = ", ".join(map(str, sorted(directory.glob(f"{ARCHIVE_FOLDER}/*"))))
        raise VolumeUnusable(
            "no data to show: the directory is not the volume of a member that has joined a cluster"
            + (f"; its archives may hold earlier data, so run this command on {archives}" if archives else "")
        )
    with copied_volume(directory) as copy:
        if report.lacks_last_writes:
            create_watermark(copy)  # a new watermark lets the temporary copy open
        with closing(SqliteVolume(copy, report.member, reserve_bytes=0)) as volume:
            state = offline_recovery.read_state(volume, volume.open())
    return _Contents(BackupHeader(report.cluster, Index(report.last_index), report.term), state, report)


def _has_older_document(report: VolumeReport) -> bool:
    """Return whether a damaged volume still holds the document as it was before the last writes."""
    return report.lacks_last_writes and report.cluster is not None


def _summarize(contents: _Contents) -> dict[str, object]:
    heading = contents.heading
    document = contents.state.document
    summary: dict[str, object] = {
        "cluster": heading.cluster,
        "index": heading.index,
        "term": heading.term,
        "revision": document.revision,
        "keys": backups.count_keys(document),
        "bytes": document.size_bytes,
        "sessions": len(contents.state.sessions),
        "paused": contents.state.paused,
    }
    if (volume := contents.volume) is not None:
        summary |= {"last_term": volume.last_term, "last_index": volume.last_index, "sound": volume.sound}
    return summary


def _print_contents(path: Path, contents: _Contents) -> None:
    summary = _summarize(contents)
    count = summary["keys"]
    keys = "not a JSON object" if count is None else "1 key" if count == 1 else f"{count} keys"
    size = format_bytes(contents.state.document.size_bytes)
    facts = {
        "cluster": summary["cluster"],
        "taken at": f"index {summary['index']}, term {summary['term']}",
        "document": f"{keys}, {size}, revision {summary['revision']}",
        "sessions": summary["sessions"],
    }
    if summary["paused"] is not None:
        facts["paused"] = summary["paused"]
    name = escape(backups.input_name(path))
    volume = contents.volume
    if volume is None:
        _print_facts(f"{name} is a [green]valid[/] snapshot", facts)
        return
    facts["log"] = f"last term {volume.last_term}, last index {volume.last_index}"
    verdict = "a [green]valid[/] volume" if volume.sound else "a volume that [red]lacks its last writes[/]"
    _print_facts(f"{name} is {verdict}", facts)
    print("\n This summary may include uncommitted writes, because a volume does not show which writes were committed.")
    if not volume.sound:
        print(_advise_export(path))


def _advise_export(directory: Path) -> str:
    return (
        "\n If no member has a valid volume, choose the volume with the highest last term, and among equals the\n"
        " highest last index. Export its document, and load that into a new cluster:\n\n"
        f"   raftq snapshot show {shlex.quote(str(directory))} --document > document.json\n\n"
        " See docs/backup.md#export-the-document-without-a-quorum."
    )


def _print_facts(title: str, facts: dict[str, object]) -> None:
    console = Console(highlight=False, soft_wrap=True)
    console.print(f" {title}\n")
    for name, value in facts.items():
        console.print(f"   {name:<10} {escape(str(value))}")


@snapshot.command(epilog="For example:  [bold]raftq snapshot restore backup.raftq --data /data --name raftq-0[/]")
def restore(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="Snapshot file, or - for standard input.")],
    data: Annotated[Path, typer.Option(metavar="DIR", help="Empty directory that becomes the member's volume.")],
    name: Annotated[str, typer.Option(metavar="NAME-0", help="Name of the first member.")],
    first_ordinal: Annotated[
        int,
        typer.Option(min=0, metavar="N", envvar="RAFTQ_FIRST_ORDINAL", help="StatefulSet ordinal of the first member."),
    ] = 0,
    json: AsJson = False,
) -> None:
    """Restore a snapshot by creating the volume for the first member of a new cluster.

    Unlike with etcd, restore the snapshot for the first member only, because each
    restored volume forms a separate cluster. Start that member first. Then start
    the other members with empty volumes, so that they join it and receive the
    data.

    The new cluster's term starts at least 1000 above the snapshot's term, and its
    new revisions start about 16 million higher.

    To restore only the document into a running cluster, use raftq data restore.
    """
    if sys.platform == "win32":
        raise typer.Exit(fail("restoring a volume requires Linux or macOS", Exit.USAGE))
    cluster = ClusterId(secrets.token_hex(8))
    try:
        prefix, ordinal = split_member_name(name)
        if ordinal != first_ordinal:
            raise ConfigError(
                f"{name} is not the first member. Restore the snapshot for {prefix}-{first_ordinal} only, and start "
                "the other members with empty volumes. They get the data from the first member. If the first member "
                f"does not have the ordinal {first_ordinal}, pass --first-ordinal. Nothing was changed"
            )
        heading, state = backups.read_input(file)
        data.mkdir(parents=True, exist_ok=True)
        begun = offline_recovery.start_from_backup(SqliteVolume(data, MemberId(name)), heading, state, cluster)
        write_recovery_record(data, RecoveryRecord(begun.cluster, recovered_from=heading.cluster))
    except ConfigError as error:
        raise typer.Exit(fail(str(error), Exit.USAGE)) from None
    except SnapshotDamaged as error:
        raise typer.Exit(fail(f"{backups.input_name(file)}: {error}", Exit.FAILURE)) from None
    except OSError as error:
        raise typer.Exit(fail(f"{error.filename or data}: {error.strerror or error}", Exit.USAGE)) from None
    except _DAMAGED as error:
        raise typer.Exit(fail(str(error), Exit.USAGE)) from None
    print_result(
        json,
        {"cluster": begun.cluster, "member": name, "term": begun.term, "index": begun.index},
        f"{data} is now the volume of {name}, the only member of the new cluster {begun.cluster}\n"
        "start this member first, then start the other members with empty volumes so that they join it",
    )


@storage.callback()
def _storage_group() -> None:
    """Do nothing. Without a callback, typer would turn `raftq storage check` into `raftq storage`."""


@storage.command(epilog="For example:  [bold]raftq storage check /data[/]")
def check(
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", help="Directory of the volume (the agent's --data setting).")
    ],
    json: AsJson = False,
) -> None:
    """Verify every record on a volume, and print a summary. The volume is not changed.

    The check copies the volume, so it needs enough free space in the temporary
    directory (TMPDIR).

    The exit code is 1 if the volume is damaged. It is 2 if the volume cannot be
    checked, for example because it does not exist or an agent is using it.
    """
    try:
        report = inspect_volume(directory)
    except (VolumeUnusable, OSError) as error:
        raise typer.Exit(fail(str(error), Exit.USAGE)) from None
    if json:
        print(json_module.dumps(msgspec.to_builtins(report) | {"sound": report.sound}))
    else:
        _print_report(directory, report)
    raise typer.Exit(0 if report.sound else Exit.FAILURE)


def _print_report(directory: Path, report: VolumeReport) -> None:
    if report.sound:
        verdict = "empty: it contains no Raft state" if report.blank else "[green]valid[/]"
    else:
        verdict = "[red]damaged[/]: do not start an agent with this volume"
    _print_facts(f"{escape(str(directory))} is {verdict}", _volume_facts(report))
    for problem in report.problems:
        Console(highlight=False, soft_wrap=True).print(f"   [red]✗[/] {escape(problem)}")
    if not report.sound:
        print(
            "\n Check the disk. If the other members have a quorum, start this member with an empty volume.\n"
            " See docs/recovery.md#one-volume-is-lost."
        )
    if _has_older_document(report):
        print(_advise_export(directory))


def _volume_facts(report: VolumeReport) -> dict[str, object]:
    facts: dict[str, object] = {}
    if report.member is not None:
        facts["member"] = f"{report.member}, incarnation {report.incarnation}, generation {report.generation}"
        facts["cluster"] = report.cluster or "none yet"
    if report.term is not None:
        facts["term"] = f"{report.term}, {f'voted for {report.vote}' if report.vote else 'no vote'}"
    if report.membership is not None:
        facts["voters"] = ", ".join(member.name for member in report.membership.voters)
        if report.membership.learners:
            facts["learners"] = ", ".join(member.name for member in report.membership.learners)
    if report.member is not None:
        entries = f"entries {report.base_index + 1} to {report.last_index}"
        if report.last_index == report.base_index:
            entries = f"no entries after index {report.base_index}"
        facts["log"] = f"{entries}, last term {report.last_term}"
    if report.snapshot_index is not None and report.snapshot_bytes is not None:
        facts["snapshot"] = f"up to index {report.snapshot_index}, {format_bytes(report.snapshot_bytes)}"
    if report.files:
        facts["files"] = ", ".join(f"{name} {format_bytes(size)}" for name, size in report.files.items())
    return facts
