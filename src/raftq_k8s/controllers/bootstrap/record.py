"""Rules for the bootstrap record: the ConfigMap `NAME-bootstrap`, which records that a Raft cluster exists.

Each volume records which cluster it belongs to. If all volumes are lost, only this ConfigMap remembers the cluster. It
prevents an empty cluster from silently replacing the old one and reusing its terms. The ConfigMap holds the cluster's
ID, its initial members, the highest term that had a leader, and the clusters from which this one was recovered. The
chart creates it without `data`, and only agents write to it. `decide_bootstrap` and `decide_upkeep` return a node's
next action, given the ConfigMap and the state of the node.

Rules:

 1. *Conditional writes.* Every write specifies the uid and resourceVersion on which it was decided. The Kubernetes API
    therefore accepts only one of several competing writes, however late they arrive, and rejects the others with 409. A
    record takes effect only when it is read back, even for the node that wrote it, so a lost response or a crash after
    the write makes no difference.
 2. *One cluster.* A recorded cluster is replaced only by a cluster that an administrator recovered from it, or under
    rule 6. A member of any other cluster writes nothing, and reports the conflict if it is the leader.
 3. *The term never decreases.*
 4. *Invalid data does not count as an empty ConfigMap.* Nothing is bootstrapped or overwritten until an administrator
    has removed the invalid data.
 5. *A recovered cluster replaces the old one.* A member of the old cluster joins the recovered cluster only while the
    old one has no leader. A leader implies a quorum, and the recovery assumed that the quorum was lost. The member must
    also have met the recovered cluster, because the record outlasts a recovery that was abandoned.
 6. *Only proof replaces a lost cluster.* With the setting `new_cluster_if_empty`, the proposer replaces the record if
    every pod that may hold state (`possible_holders`) is connected to it and has an empty volume. A silent pod proves
    nothing. None of these volumes may be listed in the record, because its node could still adopt that record.
    Without the setting, the same proof is needed before the status offers the command that removes the record.
 7. *A replaced cluster serves nothing.* If the old cluster has a leader after all, it would serve outdated data, and
    the two leaders would outbid each other's terms. So its members refuse data, route nothing, and adopt no term from a
    route, for as long as the ConfigMap lists it as replaced (`decide_replaced`). Nothing else in the ConfigMap stops a
    cluster, because an unrelated cluster that is recorded there may be the empty one.

The ConfigMap counts as empty if it has no `cluster` key. To start an empty cluster after all volumes are lost, an
administrator removes that key. The `term` key remains, and the new cluster starts with a higher term.

The first 0.1.0 release kept the record in the ConfigMap `NAME-birth`. `earlier_record_patch` copies that record to
`NAME-bootstrap` if the latter has no data.
"""

from collections.abc import Iterable, Mapping
from copy import replace
from typing import Any, Final

import msgspec

from raftq_k8s.kube.objects import ConfigMap, ResourceVersion, StatefulSet, Uid
from raftq_k8s.raft.bootstrap import TERM_MARGIN, NoRecord, RecordFound, RecordLookup, RecordUnavailable
from raftq_k8s.raft.membership import BootstrapRecord, Member
from raftq_k8s.raft.types import MAX_TERM_JUMP, NO_TERM, ClusterId, Incarnation, MemberId, Term

MAX_PREVIOUS_CLUSTERS: Final = 16
"""Maximum number of IDs in the key `recovered-from`. Each recovery adds one, and the oldest are dropped first."""

_CLUSTER: Final = "cluster"
_RECORD: Final = "record"
_TERM: Final = "term"
_RECOVERED_FROM: Final = "recovered-from"
_MEMBERS: Final = "members"

_EARLIER_KEYS: Final = {_CLUSTER: "cluster", _RECORD: "birth", _TERM: "term", _RECOVERED_FROM: "former"}
"""Maps each key of the bootstrap ConfigMap to the corresponding key in the legacy ConfigMap `NAME-birth`."""


class RecoveryRecord(msgspec.Struct, frozen=True):
    """The result of a recovery: the ID of the new cluster, and the ID of the cluster that it replaces."""

    cluster: ClusterId
    recovered_from: ClusterId


class BootstrapConfigMap(msgspec.Struct, frozen=True):
    name: str
    uid: Uid
    resource_version: ResourceVersion
    record: BootstrapRecord | None = None
    """The bootstrap record, or `None` if no cluster is recorded."""
    term: Term = NO_TERM
    recovered_from: tuple[ClusterId, ...] = ()
    """IDs of the previous clusters, oldest first. Each recovery adds the ID of the cluster that it replaced."""
    invalid: str | None = None
    """The reason why the ConfigMap's data is invalid, or `None`. If it is set, ignore the other parsed fields."""
    members: frozenset[MemberId] = frozenset()
    """The names of the cluster's latest members. Only leaders with the setting `new_cluster_if_empty` record them."""
    namespace: str = ""


class EmptyVolumes(msgspec.Struct, frozen=True):
    """What a node without a cluster knows about the loss of the recorded cluster."""

    blank: frozenset[Member] = frozenset()
    """This node and the connected peers whose volumes are empty."""
    holders: frozenset[MemberId] | None = None
    """The result of `possible_holders`, or `None` if it is unknown."""


class BlankNode(msgspec.Struct, frozen=True):
    """The state of a node that does not belong to a cluster yet."""

    proposal: BootstrapRecord | None
    """The new cluster that this node proposes to create, or `None` if it cannot create one now."""
    highest_term: Term = NO_TERM
    """The highest term in the annotations of the agents' pods."""
    empty: EmptyVolumes = EmptyVolumes()
    new_cluster_if_empty: bool = False


class ClusterNode(msgspec.Struct, frozen=True):
    """The state of a node that belongs to a cluster."""

    record: BootstrapRecord
    leading_term: Term | None = None
    """This node's term if it is the leader and has a quorum, otherwise `None`."""
    recovered_from: ClusterId | None = None
    """The ID of the cluster that this node's cluster replaced, or `None` if its volume records no such recovery."""
    leaderless: bool = False
    """Whether the node has been without a leader for a long time, which suggests that the quorum is lost."""
    members: frozenset[MemberId] | None = None
    """The names of the cluster's members, or `None` if this node does not record them."""
    met: Mapping[MemberId, ClusterId] = msgspec.field(default_factory=dict)
    """The peers of other clusters that this node has met in the last 60 seconds."""
    follows_unlabelled_leader: bool = False
    """Whether another member leads, and its pod is not known to have the leader label. It may have been replaced."""


class InformNode(msgspec.Struct, frozen=True):
    lookup: RecordLookup


class RecordWrite(msgspec.Struct, frozen=True):
    """The decision to write the bootstrap ConfigMap, provided that it has not changed since it was read.

    After the write, the caller must read the ConfigMap and decide again.
    """

    on: BootstrapConfigMap
    record: BootstrapRecord
    term: Term
    recovered_from: tuple[ClusterId, ...]
    members: frozenset[MemberId] | None = None
    """`None` leaves the recorded names as they are."""


class JoinRecovered(msgspec.Struct, frozen=True):
    """The decision to join `cluster`. A recovery has created that cluster to replace this node's current one."""

    cluster: ClusterId


class ReportProblem(msgspec.Struct, frozen=True):
    """The decision to log a problem that only an administrator can fix."""

    sentence: str


class UpToDate(msgspec.Struct, frozen=True):
    """The decision that this node does not need to update the bootstrap ConfigMap."""


class Replaced(msgspec.Struct, frozen=True):
    """The finding that a recovery has replaced the cluster `old` with the cluster `new`."""

    old: ClusterId
    new: ClusterId
    pods: tuple[MemberId, ...]
    """The members of `new` that this node has met."""
    namespace: str
    way_back: str
    """The command that abandons the recovery, so that `old` serves again."""

    @property
    def sentence(self) -> str:
        where = f"which runs in {', '.join(self.pods)}" if self.pods else "whose pods are stopped or unreachable"
        return (
            f"this cluster ({self.old}) serves no data, because a recovery has replaced it with cluster {self.new}, "
            f"{where}. Each may have writes that the other lacks. To save the data of both and keep one, run raftq "
            f"--namespace {self.namespace} salvage DIR (see docs/recovery.md#two-clusters-exist). To abandon the "
            f"recovery instead, make sure that no member of cluster {self.new} runs or can return, and then run: "
            f"{self.way_back}"
        )


def decide_bootstrap(found: BootstrapConfigMap, node: BlankNode) -> InformNode | RecordWrite:
    if found.invalid is not None:
        return InformNode(RecordUnavailable(_invalid_data(found)))
    highest = max(_plausible(found.term), _plausible(node.highest_term))
    if found.record is not None:
        return _decide_replacement(found, found.record, node, highest)
    if node.proposal is None:
        return InformNode(NoRecord(highest))
    return _new_cluster(found, node.proposal, Term(highest + 1))


def _decide_replacement(
    found: BootstrapConfigMap, recorded: BootstrapRecord, node: BlankNode, highest: Term
) -> InformNode | RecordWrite:
    """Apply rule 6. The margin covers terms that the lost cluster reached while it could not write the ConfigMap."""
    empty = node.empty
    if node.proposal is None:
        waiting_for = "the first pod to confirm that all volumes are empty (its status has the details)"
    elif not empty.blank.isdisjoint(recorded.members):
        waiting_for = "the initial members of that cluster to start it"
    elif empty.holders is None:
        waiting_for = "the Kubernetes API to show the StatefulSet and its pods (run raftq doctor if this lasts)"
    elif silent := empty.holders - {member.name for member in empty.blank}:
        waiting_for = f"{', '.join(sorted(silent))} to connect, because their volumes may still hold its data"
    elif node.new_cluster_if_empty and highest + TERM_MARGIN < MAX_TERM_JUMP:
        return _new_cluster(found, node.proposal, Term(highest + TERM_MARGIN))
    else:
        return InformNode(RecordFound(recorded, _confirmed_loss(found, recorded, empty.blank)))
    return InformNode(RecordFound(recorded, _unconfirmed_loss(found, recorded, empty.blank, waiting_for)))


def _new_cluster(found: BootstrapConfigMap, proposal: BootstrapRecord, lowest_term: Term) -> RecordWrite:
    record = replace(proposal, first_term=max(proposal.first_term, lowest_term))
    return RecordWrite(found, record, record.first_term, found.recovered_from)


def possible_holders(
    found: BootstrapConfigMap, statefulset: StatefulSet, pods: Iterable[MemberId]
) -> frozenset[MemberId] | None:
    """Return the names of all pods whose volumes may hold state of the recorded cluster.

    These are the existing `pods`, and those that the StatefulSet has yet to create. Recorded members that a scale-down
    has stopped count too, unless Kubernetes deletes their volumes. Return `None` if the StatefulSet is shutting down.
    """
    meta, spec = statefulset.metadata, statefulset.spec
    if meta.deletion_timestamp is not None or not spec.replicas:
        return None
    wanted = (MemberId(f"{meta.name}-{spec.ordinals.start + each}") for each in range(spec.replicas))
    retained = () if spec.persistent_volume_claim_retention_policy.when_scaled == "Delete" else found.members
    return frozenset((*pods, *wanted, *retained))


def decide_upkeep(
    found: BootstrapConfigMap, node: ClusterNode
) -> RecordWrite | JoinRecovered | ReportProblem | UpToDate:
    if found.invalid is not None:
        return ReportProblem(_invalid_data(found))
    mine = node.record.cluster
    recorded = found.record.cluster if found.record is not None else None
    if (replaced := decide_replaced(found, mine, node.met)) is not None:
        return JoinRecovered(replaced.new) if node.leaderless and replaced.pods else ReportProblem(replaced.sentence)
    if recorded is None:
        may_write = node.leading_term is not None
    elif recorded == mine:
        may_write = node.leading_term is not None or node.recovered_from is not None
    elif recorded == node.recovered_from:
        may_write = True
    elif node.leading_term is not None:
        return ReportProblem(_another_cluster(found, recorded, mine))
    else:
        may_write = False
    wanted = RecordWrite(
        found,
        node.record if recorded != mine or found.record is None else found.record,
        max(found.term, node.record.first_term, _plausible(node.leading_term or NO_TERM)),
        _appended(found.recovered_from, node.recovered_from),
        node.members,
    )
    is_current = (recorded, found.term, found.recovered_from) == (mine, wanted.term, wanted.recovered_from)
    has_members = node.members in (None, found.members)
    return wanted if may_write and not (is_current and has_members) else UpToDate()


def decide_replaced(found: BootstrapConfigMap, mine: ClusterId, met: Mapping[MemberId, ClusterId]) -> Replaced | None:
    """Return the cluster that has replaced `mine`, with its members among the peers in `met` (rules 5 and 7)."""
    if found.record is None or found.record.cluster == mine or mine not in found.recovered_from:
        return None
    recorded = found.record.cluster
    pods = tuple(sorted(name for name, cluster in met.items() if cluster == recorded))
    return Replaced(mine, recorded, pods, found.namespace, _remove_cluster(found, mine))


def _appended(clusters: tuple[ClusterId, ...], cluster: ClusterId | None) -> tuple[ClusterId, ...]:
    return clusters if cluster is None or cluster in clusters else (*clusters, cluster)[-MAX_PREVIOUS_CLUSTERS:]


def _plausible(term: Term) -> Term:
    """Return `term`, or `NO_TERM` if it is implausibly large (`MAX_TERM_JUMP` or more).

    Such a term is assumed to be corrupt. Accepting it could prevent a new cluster from starting, because the new
    cluster needs a higher term.
    """
    return term if term < MAX_TERM_JUMP else NO_TERM


class _RecordData(msgspec.Struct, frozen=True, rename="camel"):
    """The JSON value of the ConfigMap's `record` key."""

    members: dict[MemberId, Incarnation]
    first_term: Term


def parse_config_map(found: ConfigMap) -> BootstrapConfigMap:
    meta, data = found.metadata, found.data or {}
    parsed = BootstrapConfigMap(meta.name, meta.uid, meta.resource_version, namespace=meta.namespace)
    try:
        return replace(
            parsed,
            record=_parse_record(data),
            term=_parse_term(data),
            recovered_from=tuple(ClusterId(each) for each in data.get(_RECOVERED_FROM, "").split(",") if each),
            members=frozenset(MemberId(each) for each in data.get(_MEMBERS, "").split(",") if each),
        )
    except ValueError as error:
        return replace(parsed, invalid=str(error))


def earlier_record_patch(found: ConfigMap, earlier: ConfigMap) -> dict[str, Any] | None:
    """Return a merge patch that copies the bootstrap record from the legacy ConfigMap `earlier` to `found`.

    Return `None` if `found` already has data or `earlier` has no record.
    """
    data = {key: (earlier.data or {}).get(old, "") for key, old in _EARLIER_KEYS.items()}
    if found.data or not any(data.values()):
        return None
    meta = found.metadata
    return {"metadata": {"uid": meta.uid, "resourceVersion": meta.resource_version}, "data": data}


def record_patch(write: RecordWrite) -> dict[str, Any]:
    """Return the merge patch (RFC 7396) for `write`, with the conditions of rule 1."""
    record = write.record
    members = _RecordData({member.name: member.incarnation for member in record.members}, record.first_term)
    return {
        "metadata": {"uid": write.on.uid, "resourceVersion": write.on.resource_version},
        "data": {
            _CLUSTER: record.cluster,
            _RECORD: msgspec.json.encode(members).decode(),
            _TERM: str(write.term),
            _RECOVERED_FROM: ",".join(write.recovered_from),
            **({} if write.members is None else {_MEMBERS: ",".join(sorted(write.members))}),
        },
    }


def _parse_record(data: Mapping[str, str]) -> BootstrapRecord | None:
    """Parse the bootstrap record. Return `None` if no cluster is recorded. Raises `ValueError` if it is invalid."""
    cluster = data.get(_CLUSTER, "")
    if not cluster:
        return None
    try:
        found = msgspec.json.decode(data.get(_RECORD, ""), type=_RecordData)
    except ValueError as error:  # includes msgspec's decoding errors
        raise ValueError(f"invalid bootstrap record: {error}") from None
    members = tuple(Member(name, found.members[name]) for name in sorted(found.members))
    record = BootstrapRecord(ClusterId(cluster), members, found.first_term)
    if not record.is_valid:
        raise ValueError("the bootstrap record has an invalid member list or first term")
    return record


def _parse_term(data: Mapping[str, str]) -> Term:
    """Parse the ConfigMap's `term` key, which defaults to 0. Raises `ValueError` if it is invalid."""
    text = data.get(_TERM, "") or "0"
    if not text.isascii() or not text.isdecimal() or len(text) > 10 or int(text) > MAX_TERM_JUMP:
        raise ValueError(f"invalid term {text[:40]!r}")
    return Term(int(text))


def _empty_volumes(found: BootstrapConfigMap, record: BootstrapRecord, blank: Iterable[Member]) -> str:
    pods = ", ".join(sorted(member.name for member in blank))
    return (
        f"ConfigMap {found.name} records the existing cluster {record.cluster}, but these pods have empty volumes: "
        f"{pods}"
    )


def _restore(found: BootstrapConfigMap) -> str:
    return (
        f"To search all volumes and archives for the data, run raftq --namespace {found.namespace} salvage DIR. To "
        f"start from a backup file, run raftq --namespace {found.namespace} rebuild FILE"
    )


def _confirmed_loss(found: BootstrapConfigMap, record: BootstrapRecord, blank: Iterable[Member]) -> str:
    return (
        f"{_empty_volumes(found, record, blank)}. The agents refuse to create a new cluster, because archives or the "
        f"PVCs of a scale-down may still hold the data. {_restore(found)}. If you never keep data, see the setting "
        "new_cluster_if_empty. Only if no data is left (see docs/recovery.md#you-have-nothing), start an empty cluster "
        f"with: {_remove_cluster(found)}"
    )


def _unconfirmed_loss(
    found: BootstrapConfigMap, record: BootstrapRecord, blank: Iterable[Member], waiting_for: str
) -> str:
    return (
        f"{_empty_volumes(found, record, blank)}. This agent is waiting for {waiting_for}. {_restore(found)}. If you "
        "are sure that no data is left, see docs/recovery.md#you-have-nothing"
    )


def _invalid_data(found: BootstrapConfigMap) -> str:
    return (
        f"ConfigMap {found.name} contains invalid data ({found.invalid}). If you remove the data while all volumes are "
        "empty, the agents create a new, empty cluster. "
        f"To remove the data, run: kubectl --namespace {found.namespace} patch configmap {found.name} "
        "--type merge --patch '{\"data\":null}'"
    )


def _another_cluster(found: BootstrapConfigMap, recorded: ClusterId, mine: ClusterId) -> str:
    return (
        f"ConfigMap {found.name} records cluster {recorded}, but this agent is the leader of cluster {mine}. Make sure "
        f"that cluster {recorded} is permanently gone, and then run: {_remove_cluster(found, mine)}"
    )


def _remove_cluster(found: BootstrapConfigMap, keep: ClusterId | None = None) -> str:
    return f"kubectl --namespace {found.namespace} {removal_arguments(found, keep)}"


def removal_arguments(found: BootstrapConfigMap, keep: ClusterId | None) -> str:
    """Return the kubectl arguments that remove the recorded cluster, so that the cluster `keep` can record itself."""
    changes: dict[str, str | None] = {_CLUSTER: None}
    if keep in found.recovered_from:  # a cluster that stays in this list still counts as replaced
        changes[_RECOVERED_FROM] = ",".join(each for each in found.recovered_from if each != keep) or None
    return f"patch configmap {found.name} --type merge --patch '{msgspec.json.encode({'data': changes}).decode()}'"
