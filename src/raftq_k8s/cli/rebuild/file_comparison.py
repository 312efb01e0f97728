"""Compares a backup file, key by key, with another file or a member's volume, and with a serving cluster."""

import json
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

import msgspec

from raftq_k8s.cli.backups.sources import count_keys
from raftq_k8s.cli.common.output import format_count
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.rebuild.agents import SeenCluster, ask_revision
from raftq_k8s.cli.rebuild.comparison import Copy
from raftq_k8s.raft.bootstrap import INDEX_MARGIN
from raftq_k8s.raft.types import ClusterId
from raftq_k8s.state.document import Document

_EXAMPLES: Final = 3
_EXAMPLE_LENGTH: Final = 40


class KeyGroup(msgspec.Struct, frozen=True):
    count: int
    examples: list[str]

    def quote_examples(self) -> str:
        examples = [json.dumps(key[:_EXAMPLE_LENGTH]) for key in self.examples]
        return ", ".join([*examples, "…"] if self.count > len(examples) else examples)


class KeyDifference(msgspec.Struct, frozen=True):
    added: KeyGroup
    missing: KeyGroup
    changed: KeyGroup


def compare_documents(before: Mapping[str, int], after: Mapping[str, int]) -> KeyDifference:
    """Return how the document `after` differs from `before`. Both are results of `hash_values`."""
    return KeyDifference(
        added=group_keys([key for key in after if key not in before]),
        missing=group_keys([key for key in before if key not in after]),
        changed=group_keys([key for key, value in after.items() if before.get(key, value) != value]),
    )


def hash_values(document: Document) -> dict[str, int]:
    """Return the hash of each value. A document that is not an object counts as the value of an empty key."""
    if count_keys(document) is None:
        return {"": hash(document.whole()[0])}
    return {key: hash(value) for key, (value, _) in document.items()}


def group_keys(keys: list[str]) -> KeyGroup:
    return KeyGroup(len(keys), keys[:_EXAMPLES])


class DocumentFacts(NamedTuple):
    cluster: ClusterId
    document: Document

    @property
    def revision(self) -> int:
        """Unlike the log's index, the revision grows only with a write."""
        return self.document.revision

    @property
    def keys(self) -> int | None:
        return count_keys(self.document)

    @property
    def summary(self) -> str:
        keys = {None: "a document that is not a JSON object", 0: "an EMPTY document", 1: "1 key"}
        return f"{keys.get(self.keys) or f'{self.keys:,} keys'} of cluster {self.cluster}"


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


class ComparedCopy(NamedTuple):
    copy: Copy
    checksum: int
    lack: str | None
    """The result of `compare_with_volume`."""


def find_lacking(
    file: DocumentFacts, members: Collection[str], compared: Mapping[str, ComparedCopy], last_indexes: Collection[int]
) -> dict[str, str]:
    """Return what the file lacks of each member's volume, unless the file only undoes a rebuild.

    `compared` has the members' volumes and the archives of the file's cluster, and `last_indexes` has the ends of all
    logs. A rebuild gives the document the revision `INDEX_MARGIN` above the end of the longest log, and each write
    raises it. So that revision shows which cluster was replaced, and that nothing has been written since. A file from
    a cluster with an even longer log starts higher, so undoing its rebuild is not recognized.
    """
    own = [each for each in compared.values() if each.copy.cluster == file.cluster]
    is_rebuilt = file.revision - INDEX_MARGIN in last_indexes  # such a file may be the result of the mistake
    undone = {each.copy.last_index + INDEX_MARGIN for each in own if each.copy.revision <= file.revision}
    # Only a copy of the file's own cluster shows all deletions.
    by_checksum = {each.checksum: each.lack for each in own if each.lack}
    lacking = {}
    for name, (copy, checksum, lack) in compared.items():
        is_undo = copy.revision in undone and not is_rebuilt
        if name in members and not is_undo and (lack := lack or by_checksum.get(checksum)):
            lacking[name] = lack
    return lacking


def compare_with_volume(file: DocumentFacts, volume: DocumentFacts) -> str | None:
    """Return what a member's volume has that the file lacks, or `None` if the file seems to lack nothing."""
    if volume.cluster == file.cluster and volume.revision < file.revision:
        return None
    if file.keys is None or volume.keys is None:
        is_same = volume.document.whole()[0] == file.document.whole()[0]
        return None if is_same or volume.keys == 0 else volume.summary
    difference = compare_documents(hash_values(file.document), hash_values(volume.document))
    phrases = (
        (difference.added, "{}"),
        (difference.changed, "other values for {}"),
        (group_keys(_find_deleted_keys(file, volume)), "the deletion of {}"),
    )
    lacks = [
        f"{phrase.format(format_count(group.count, 'key'))} ({group.quote_examples()})"
        for group, phrase in phrases
        if group.count
    ]
    return ", and ".join(lacks) or None


def _find_deleted_keys(file: DocumentFacts, volume: DocumentFacts) -> list[str]:
    """Return the file's keys that were deleted on the volume, as opposed to those that the volume never had.

    For another cluster, the evidence is a change in the volume's log, or a later write that both have: a rebuild keeps
    the keys' revisions.
    """
    absent = {key: revision for key, (_, revision) in file.document.items() if volume.document.get(key) is None}
    history = volume.document.changes
    changed = {each.key for each in history.since(history.oldest)}
    was_replaced = None in changed
    if volume.cluster == file.cluster or was_replaced:
        return list(absent)
    shared = (stored[1] for key, stored in file.document.items() if volume.document.get(key) == stored)
    last_shared = max(shared, default=0)
    return [key for key, revision in absent.items() if key in changed or revision < last_shared]
