"""Finds the members that are excluded because their volumes are old copies or differ, and says what helps.

Such a member looks like one that is cut off from the network, but needs another remedy.
"""

from typing import Final, NamedTuple

from raftq_k8s.raft.types import MemberId
from raftq_k8s.status.verdict.facts import ClusterView

_RESTART: Final = (
    "If all volumes were restored on Kubernetes, use raftq salvage and raftq rebuild (see docs/restore-volumes.md). "
    "You can also restart each rejected agent until it is accepted, but that may lose writes. If another process still "
    "uses its volume, stop one of the two. If only its volume is an old copy, see docs/recovery.md"
)
_ROLLED_BACK: Final = (
    "Such a member archives its volume and rejoins after the others have a leader. If it does not, raftq status shows "
    "what it waits for (see docs/recovery.md)"
)
_DIVERGED: Final = (
    "The cause is a volume that was restored from a copy, or a bug. Save such a member's document with raftq "
    "snapshot save. Then restart its agent or delete its pod, so that it archives its volume and gets the majority's "
    "document (see docs/recovery.md#the-members-documents-differ)"
)
_REMEDIES: Final = {
    "diverged": ("stopped because the document differs from that of the majority", _DIVERGED),
    "stale-process": ("rejected for the volume's start counter", _RESTART),
    "rolled-back": ("stopped because the volume is rolled back", _ROLLED_BACK),
}
"""The cause and the remedy for each value of `fenced` that the contents of a volume explain."""


class Exclusion(NamedTuple):
    members: list[MemberId]
    cause: str
    remedy: str

    @property
    def advice(self) -> str:
        return f"{', '.join(self.members)}: {self.cause}. {self.remedy}"


def find_exclusions(view: ClusterView) -> list[Exclusion]:
    """Return the exclusions that the members report of themselves, and any that a peer's rejections suggest."""
    found = [
        Exclusion([each.name for each in view.members if each.fenced == kind], cause, remedy)
        for kind, (cause, remedy) in _REMEDIES.items()
    ]
    return [each for each in (*found, suspect_exclusion(view)) if each is not None and each.members]


def suspect_exclusion(view: ClusterView) -> Exclusion | None:
    """Return the members that a peer has probably rejected for their start counter, or `None` if there are none.

    They cannot be asked, because a member learns the HTTP address of a peer only by accepting it.
    """
    if not any(each.has_rejected_stale_process for each in view.members):
        return None
    unknown = [each.name for each in view.members if each.http_address is None and each.role == "away"]
    names = [name for name in unknown if name != view.asked and name not in view.other_clusters]
    cause = "not running, or rejected for the volume's start counter, as the agent's own status would show"
    return Exclusion(names, cause, f"{_RESTART}, which also covers members that are lost") if names else None
