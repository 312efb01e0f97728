"""Says why a member takes no part in its cluster or serves no data, and what its operator can do."""

from collections.abc import Mapping
from typing import Final

from raftq_k8s.raft import other_clusters, restored_copies
from raftq_k8s.raft.membership import Rejection
from raftq_k8s.raft.progress import Difference
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import MemberId

OTHER_HISTORY: Final = ("rolled-back", "diverged")
"""The values of `fenced` for a volume that may have other writes than its cluster."""


def why_excluded(state: RaftState) -> str | None:
    """Return what keeps this member from taking part in its cluster, or `None`."""
    if state.fenced is not None:
        return describe_fencing(state.fenced)
    if (leader := restored_copies.contradicting_leader(state)) is not None:
        return describe_contradicting_leader(leader)
    return why_no_data(state) or other_clusters.open_question(state)


def why_no_data(state: RaftState) -> str | None:
    """Return why this member's document may differ from its cluster's, or `None`."""
    if state.fenced is not None and state.fenced.kind in OTHER_HISTORY:
        return describe_fencing(state.fenced)
    return describe_differences(state.comparison.differences) if state.comparison.differences else None


def describe_fencing(rejection: Rejection) -> str:
    if rejection.kind == "removed":
        return f"{rejection.reason}; to let it join as a new member, restart its agent or delete its pod"
    excluded = "this process no longer takes part in the cluster"
    if rejection.kind == "stale-process":  # a peer's reason is cut to 123 bytes
        return (
            f"{excluded}, because a peer has seen another start on its volume. If all volumes were restored on "
            "Kubernetes, use raftq salvage and raftq rebuild (see docs/restore-volumes.md). You can also restart this "
            "agent until it is accepted, but that may lose writes. If another process uses the volume, stop this one. "
            "If only this volume is an old copy, replace it (see docs/recovery.md#one-volume-is-lost)"
        )
    if rejection.kind == "diverged":
        return (
            f"{excluded}: {rejection.reason}. Save that document with raftq snapshot save. Then restart this agent, "
            "which archives its volume and rejoins (see docs/recovery.md#the-members-documents-differ)"
        )
    if rejection.kind == "rolled-back":
        return (
            f"{excluded}: {rejection.reason}. This member can rejoin only after its data has moved to an archive. Do "
            "not delete that data, which may be the only copy of a write. An agent archives the volume itself, and "
            "raftq status shows what it waits for (see docs/recovery.md)"
        )
    return f"{excluded}: {rejection.reason}"


def describe_contradicting_leader(leader: MemberId) -> str:
    return (
        f"the log of the leader {leader} contradicts what this member has committed, so this member ignores it. The "
        f"volume of {leader} is probably a restored copy from another history. If this lasts, stop {leader}, so that "
        "the other members can elect a leader (see docs/recovery.md)"
    )


def describe_differences(differences: Mapping[MemberId, Difference]) -> str:
    others = " and ".join(f"{name} at log index {each.index}" for name, each in sorted(differences.items()))
    return (
        f"this member's document differs from that of {others}, so it serves no data until a majority of the voters "
        "agrees with one side. If this lasts, save each member's document with raftq snapshot save, and then choose "
        "one (see docs/recovery.md#the-members-documents-differ)"
    )
