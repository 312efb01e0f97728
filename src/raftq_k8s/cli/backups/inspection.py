"""`raftq snapshot show` and `raftq storage check` read a backup file or the volume of a stopped agent."""

import errno
import json as json_module
import shlex
import sys
from contextlib import closing
from pathlib import Path
from typing import Annotated, NamedTuple

import msgspec
import typer
from rich.console import Console
from rich.markup import escape

from raftq_k8s.cli.backups import sources as backups
from raftq_k8s.cli.common.client_options import AsJson
from raftq_k8s.cli.common.output import Exit, fail, format_bytes, warn
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.node import offline_recovery
from raftq_k8s.node.offline_recovery import BackupHeader
from raftq_k8s.raft.bootstrap import VolumeNotRecoverable
from raftq_k8s.raft.types import Index
from raftq_k8s.state.document import Document, NoKeysError
from raftq_k8s.state.machine import SnapshotDamaged, StateMachine
from raftq_k8s.storage.integrity import create_watermark
from raftq_k8s.storage.offline import ARCHIVE_FOLDER, VolumeReport, copied_volume, inspect_volume
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import VolumeUnusable, WriteFailed

DAMAGED = (SnapshotDamaged, VolumeNotRecoverable, VolumeUnusable, WriteFailed)


class _Contents(NamedTuple):
    heading: BackupHeader
    state: StateMachine
    volume: VolumeReport | None = None
    """The inspection of the volume, or `None` for a snapshot file."""


def show(
    path: Annotated[
        Path,
        typer.Argument(
            metavar="FILE|DIR", help="Snapshot file, - for standard input, or the volume of a stopped agent."
        ),
    ],
    document: Annotated[bool, typer.Option("--document", help="Print only the document, as JSON.")] = False,
    json: AsJson = False,
    key: Annotated[
        str | None, typer.Option("--key", metavar="KEY", help="Print only the value of this key, exactly as stored.")
    ] = None,
) -> None:
    """Verify a snapshot file or the volume of a stopped agent, and summarize its contents.

    Nothing is changed. The exit code is 1 if the snapshot or volume is damaged,
    if the volume is empty or in use by an agent, or if KEY does not exist.

    To put a value back unchanged, pipe the output of --key into raftq data put,
    and pass - as its VALUE.

    A copy of a running agent's files usually lacks the last writes, and no agent
    starts on it. If it has no other damage, the command still prints the summary,
    the document or the value, with a warning and the exit code 1.
    """
    if key is not None and document:
        raise typer.BadParameter("specify either --key or --document, not both", param_hint="'--key'")
    try:
        contents = _read_volume(path) if path.is_dir() else _Contents(*backups.read_input(path))
    except OSError as error:
        # A volume is read from a temporary copy. If copying fails for lack of space, the destination is at fault.
        culprit = error.filename2 if error.errno == errno.ENOSPC and error.filename2 else path
        raise typer.Exit(fail(f"{culprit}: {error.strerror or error}", Exit.USAGE)) from None
    except DAMAGED as error:
        raise typer.Exit(fail(f"{backups.input_name(path)}: {error}", Exit.FAILURE)) from None
    code = 0
    if key is not None:
        code = _print_value(backups.input_name(path), contents.state.document, key)
    elif document:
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
        code = Exit.FAILURE
    if code:
        raise typer.Exit(code)


def _print_value(source: str, document: Document, key: str) -> int:
    """Print the value of a key as it is stored, followed by a line break. Return the exit code."""
    try:
        found = document.get(key)
    except NoKeysError as error:
        return fail(f"{source}: {error}; to print the document, use --document", Exit.FAILURE)
    if found is None:
        return fail(f"{source} has no key {key!r}; to print all keys and values, use --document", Exit.FAILURE)
    value, _ = found
    sys.stdout.buffer.write(value + b"\n")
    return 0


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
        "\n This copy may still have newer writes than a valid volume. If the other members have no quorum, keep all\n"
        " volumes. On Kubernetes, this command stops the agents, compares their volumes, and saves the newest data\n"
        " (see docs/recovery.md#you-have-only-volumes-or-archives):\n\n"
        f"   {selected().on_kubernetes('salvage DIR')}\n\n"
        " Elsewhere, export the document (see docs/optional/without-kubernetes.md#recover-without-kubernetes):\n\n"
        f"   raftq snapshot show {shlex.quote(str(directory))} --document > document.json"
    )


def _print_facts(title: str, facts: dict[str, object]) -> None:
    console = Console(highlight=False, soft_wrap=True)
    console.print(f" {title}\n")
    for name, value in facts.items():
        console.print(f"   {name:<10} {escape(str(value))}")


def check(
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", help="Directory of the volume (the agent's --data setting).")
    ],
    json: AsJson = False,
) -> None:
    """Verify every record on a volume, and print a summary. The volume is not changed.

    The check copies the volume, so it needs enough free space in the temporary
    directory (TMPDIR). If there is none, as in an agent's pod, the copy is made
    inside DIR, and removed afterwards.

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
