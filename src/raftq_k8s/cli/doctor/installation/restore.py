"""Reports a `raftq salvage` or `raftq rebuild` that has not ended, or that has left the agents stopped."""

import shlex

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.suggestions import KubeContext
from raftq_k8s.cli.doctor.installation.issue import with_commands
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseObjects
from raftq_k8s.cli.rebuild.note import TEMPORARY_LABEL, Phase, read_note

CHECK = "restore"


def check_restore(release: ReleaseObjects, place: KubeContext) -> Finding | None:
    """Return an error if a command keeps the agents stopped, which explains every missing pod, or else a warning."""
    statefulset = release.statefulset
    if statefulset is None:
        return None
    has_temporary_pods = any(TEMPORARY_LABEL in each.metadata.labels for each in release.unlisted_pods)
    generation = 0 if has_temporary_pods else statefulset.metadata.generation  # the note still explains such pods
    if (note := read_note(statefulset.metadata.annotations, generation)) is None:
        return None
    name = statefulset.metadata.name
    is_stopped = has_temporary_pods or not release.wanted_pods
    if not is_stopped and note.phase in (Phase.STOPPED, Phase.SALVAGED):
        return None  # somebody has started the agents on their unchanged volumes
    if note.phase is Phase.SALVAGED:
        advice = with_commands(
            "start a new cluster from one of the saved files, or start the agents on their unchanged volumes:",
            [place.raftq("rebuild FILE"), place.kubectl(f"scale statefulset {name} --replicas={note.replicas}")],
        )
        return Finding.error(CHECK, f"raftq salvage has finished, and has left the pods of {name} stopped", advice)
    found = f"a {' '.join(note.arguments[:1])} of {name} is still running, or was interrupted"
    advice = with_commands("to finish an interrupted run, repeat it:", [place.raftq(shlex.join(note.arguments))])
    return Finding.error(CHECK, found, advice) if is_stopped else Finding.warning(CHECK, found, advice)
