"""Warns of the archives of rolled-back volumes, because the cluster may lack acknowledged writes that they hold."""

import shlex
from collections.abc import Iterator
from pathlib import PurePosixPath

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.installations import AGENT
from raftq_k8s.cli.common.suggestions import KubeContext
from raftq_k8s.cli.doctor.installation.issue import with_commands
from raftq_k8s.status.verdict.facts import ClusterView

_GUIDE = "docs/storage.md#archived-volumes"


def check_archives(cluster: ClusterView, place: KubeContext) -> Iterator[Finding]:
    for member in cluster.members:
        for archive in member.rolled_back_archives:
            found = (
                f"{member.name} has archived a rolled-back volume in {archive}, which may hold acknowledged writes "
                "that the cluster lacks"
            )
            yield Finding.warning("archives", found, _advise(member.name, archive, place, in_pod=cluster.runs_in_pods))


def _advise(member: str, archive: str, place: KubeContext, *, in_pod: bool) -> str:
    copy = shlex.quote(f"./{member}-{PurePosixPath(archive).name}")
    show = f"raftq snapshot show {copy} --document"
    compare = f"copy the archive to this machine, and compare its document with the cluster's (see {_GUIDE})"
    delete = "to end this warning, delete the archive once you no longer need it"
    if not in_pod:
        return f"{compare}; {show} prints the document of the copy; {delete}"
    fetch = place.kubectl(f"cp --container {AGENT} --retries=10 {shlex.quote(f'{member}:{archive}')} {copy}")
    remove = place.kubectl(f"exec {shlex.quote(member)} --container {AGENT} -- rm -r {shlex.quote(archive)}")
    restore = (
        "to replace the cluster's data with that of the archive, see docs/recovery.md#you-have-only-volumes-or-archives"
    )
    return "\n".join([with_commands(f"{compare}:", [fetch, show]), with_commands(f"{restore}; {delete}:", [remove])])
