"""The steps of `raftq salvage`: stop the agents, read every copy, and save those that no other copy contains."""

import re
import shlex
import shutil
from copy import replace
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Final, NamedTuple

from raftq_k8s.cli.backups.sources import count_keys
from raftq_k8s.cli.common.atomic_file import atomic_file
from raftq_k8s.cli.common.output import Exit, print_result, warn
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.cli.rebuild.comparison import Copy, Verdict, compare_copies, count_missing_writes
from raftq_k8s.cli.rebuild.file_comparison import compare_documents, hash_values
from raftq_k8s.cli.rebuild.installation import CannotContinue
from raftq_k8s.cli.rebuild.note import Note, Phase
from raftq_k8s.cli.rebuild.preflight import Situation, check_claims, confirm_stop
from raftq_k8s.cli.rebuild.salvage_report import CopyRow, SalvageReport, SavedFile, draw_report
from raftq_k8s.cli.rebuild.stopped_agents import StoppedAgents
from raftq_k8s.cli.rebuild.survey import Download, Survey
from raftq_k8s.node.offline_recovery import BackupHeader, read_backup
from raftq_k8s.raft.types import ClusterId, Term
from raftq_k8s.state.machine import StateMachine

_SCRATCH_PREFIX: Final = ".salvage-"
_CHUNK_BYTES: Final = 1 << 16
_CONSEQUENCE: Final = """All these pods will stop, and stay stopped until you start them again.
 Their volumes are only read."""


class _Read(NamedTuple):
    copy: Copy
    backup: Path
    """A temporary backup file with the copy's state."""
    keys: int | None
    is_whole: bool


async def salvage(
    agents: StoppedAgents, situation: Situation, folder: Path, *, is_confirmed: bool, as_json: bool
) -> int:
    """Carry out the command, and return its exit code. Raises `CannotContinue`, `KubeError` or `OSError`."""
    installation = situation.installation
    if not installation.owners_of(situation.claims):
        check_claims(situation)
        raise CannotContinue(
            f"the StatefulSet {installation.name} has no PVCs, so there is nothing to salvage (see docs/recovery.md)"
        )
    arguments = ("salvage", str(_prepare_folder(folder)))
    if (refused := await confirm_stop(agents.api, situation, _CONSEQUENCE, is_confirmed=is_confirmed)) is not None:
        return refused
    # The note of an interrupted rebuild stays, because its volumes must not start as they are.
    note = Note(Phase.STOPPED, situation.replicas, arguments)
    note = agents.note if agents.note is not None and agents.is_half_restored else note
    survey = Survey(installation, await agents.stop(note))
    await survey.describe_volumes()
    with TemporaryDirectory(prefix=_SCRATCH_PREFIX, dir=folder) as scratch:
        read = await _read_copies(survey, Path(scratch))
        bootstrap = await agents.read_bootstrap_record()
        recorded = None if bootstrap is None or bootstrap.record is None else bootstrap.record.cluster
        compared = compare_copies(each.copy for each in read.values())
        verdicts = sorted(compared, key=lambda each: _rank_cluster(each.copy.cluster, recorded, compared))
        files = _save_files(verdicts, read, folder)
    is_scaled_up = await agents.is_scaled_up()
    await agents.remove_temporary_pods()
    if agents.note is not None and not agents.is_half_restored:
        await agents.record(None if is_scaled_up else replace(agents.note, phase=Phase.SALVAGED))
    report = SalvageReport(
        recorded_cluster=recorded,
        previous_cluster=bootstrap.recovered_from[-1] if bootstrap is not None and bootstrap.recovered_from else None,
        copies=[_describe(each, read[each.copy.name]) for each in verdicts],
        empty=[volume.member for volume in survey.volumes if volume.member not in (*read, *survey.unread)],
        unread=survey.unreachable | survey.unread,
        files=files,
        start_unchanged=None if agents.is_half_restored or is_scaled_up else agents.scale_command,
    )
    print_result(as_json, report, draw_report(report))
    if agents.is_half_restored:
        warn(
            "an interrupted rebuild may have archived some volumes, so no agent can start until you run raftq rebuild. "
            f"Only if all members have served since then, run {agents.forget_command} and repeat this command instead"
        )
    if is_scaled_up:
        warn(f"{agents.describe_scale_up()}, before you rebuild the cluster")
    return 0 if files and not report.unread else Exit.FAILURE


def _prepare_folder(folder: Path) -> Path:
    """Create the folder, check that it is writable, and return its absolute path. Raises `OSError`."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    TemporaryFile(dir=folder).close()
    for left in folder.glob(f"{_SCRATCH_PREFIX}*"):  # from a run that was killed
        shutil.rmtree(left, ignore_errors=True)
    return folder.absolute()


async def _read_copies(survey: Survey, scratch: Path) -> dict[str, _Read]:
    read: dict[str, _Read] = {}
    async for download in survey.download_copies(scratch):
        if (replayed := survey.replay(download)) is not None:
            read[download.name] = _write_backup(download, *replayed, scratch / f"{len(read)}.raftq")
    return read


def _write_backup(download: Download, copy: Copy, state: StateMachine, backup: Path) -> _Read:
    term = Term(max(download.report.term or 0, copy.last_term))
    with backup.open("wb") as file:
        file.write(BackupHeader(copy.cluster, copy.last_index, term).encode())
        file.writelines(state.freeze(for_backup=True).chunks(_CHUNK_BYTES))
    return _Read(copy, backup, count_keys(state.document), download.report.sound)


def _rank_cluster(cluster: ClusterId, recorded: ClusterId | None, verdicts: list[Verdict]) -> tuple[bool, int]:
    """Return a sort key that puts the recorded cluster first, and the others from the latest to the earliest."""
    return cluster != recorded, -max(each.copy.last_term for each in verdicts if each.copy.cluster == cluster)


def _save_files(verdicts: list[Verdict], read: dict[str, _Read], folder: Path) -> list[SavedFile]:
    """Save the kept copies in `folder`. Only a file with the same document can have the same name."""
    kept = [read[each.copy.name] for each in verdicts if each.contained_in is None]
    first = _hash_file(kept[0].backup) if len(kept) > 1 else {}
    files = []
    for each in kept:
        copy = each.copy
        path = folder / f"{re.sub(r'[^0-9A-Za-z]', '_', copy.cluster)}-{copy.revision}-{copy.digest[:8]}.raftq"
        with each.backup.open("rb") as source, atomic_file(path) as destination:
            shutil.copyfileobj(source, destination)
        rivals = [other.copy for other in kept if other is not each and other.copy.cluster == copy.cluster]
        files.append(
            SavedFile(
                file=str(path),
                copy=copy.name,
                cluster=copy.cluster,
                keys=each.keys,
                lacks_writes={rival.name: count_missing_writes(copy, rival) for rival in rivals},
                compared_with_first=None if each is kept[0] else compare_documents(first, _hash_file(each.backup)),
                rebuild=selected().raftq(f"rebuild {shlex.quote(str(path))}"),
            )
        )
    return files


def _hash_file(backup: Path) -> dict[str, int]:
    return hash_values(read_backup(backup)[1].document)


def _describe(verdict: Verdict, read: _Read) -> CopyRow:
    copy = verdict.copy
    return CopyRow(
        name=copy.name,
        cluster=copy.cluster,
        last_term=copy.last_term,
        last_index=copy.last_index,
        revision=copy.revision,
        keys=read.keys,
        lacks_last_writes=not read.is_whole,
        contained_in=None if verdict.contained_in is None else verdict.contained_in.name,
    )
