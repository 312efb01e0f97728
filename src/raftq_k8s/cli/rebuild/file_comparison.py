"""Says what the backup file of `raftq rebuild` lacks of a serving cluster, or of a member's volume."""

import hashlib
from collections.abc import Mapping
from typing import NamedTuple

from raftq_k8s.cli.backups import count_keys
from raftq_k8s.cli.rebuild.agents import SeenCluster, ask_revision
from raftq_k8s.kube.remote.client import RemoteClient
from raftq_k8s.raft.types import ClusterId
from raftq_k8s.state.document import Document


class DocumentFacts(NamedTuple):
    cluster: ClusterId
    revision: int
    """Unlike the log's index, the revision grows only with a write."""
    keys: int | None
    digest: bytes

    @property
    def summary(self) -> str:
        keys = {None: "a document that is not a JSON object", 0: "an EMPTY document", 1: "1 key"}
        return f"{keys.get(self.keys) or f'{self.keys:,} keys'} of cluster {self.cluster}"


def describe_document(cluster: ClusterId, document: Document) -> DocumentFacts:
    text, revision = document.whole()
    return DocumentFacts(cluster, revision, count_keys(document), hashlib.sha256(text).digest())


async def compare_with_leaders(api: RemoteClient, file: DocumentFacts, answers: Mapping[str, SeenCluster]) -> list[str]:
    """Return the prompt's lines on how the file relates to each cluster that has a leader."""
    serving = {seen.cluster: pod for pod, seen in answers.items() if seen.leader}
    lines = []
    for cluster, pod in serving.items():
        if cluster != file.cluster:
            lines.append(f"is NOT FROM the serving cluster {cluster}")
            continue
        revision = await ask_revision(api, pod)
        if revision is None:
            comparison = "and the cluster's revision cannot be read"
        elif revision > file.revision:
            comparison = f"but the cluster is at {revision}, so the file LACKS LATER WRITES"
        else:
            comparison = f"and the cluster is at {revision}"
        lines += ["is from the serving cluster", f"has its last write at revision {file.revision}, {comparison}"]
    return lines


def compare_with_volume(file: DocumentFacts, volume: DocumentFacts) -> str | None:
    """Return what a member's volume has that the file lacks, or `None` if the file seems to lack nothing."""
    if volume.cluster != file.cluster:
        return None if volume.keys == 0 or volume.digest == file.digest else volume.summary
    if volume.revision > file.revision:
        return f"revision {volume.revision}, but the file's last write has revision {file.revision}"
    if volume.revision == file.revision and volume.digest != file.digest:
        return f"another document at the file's revision {file.revision}"
    return None
