"""Leader election and leader routing on Kubernetes, with Raft running in the pods.

The names in `__all__`, here and in `raftq_k8s.client`, are public. Everything else is internal: see
`docs/optional/library.md`.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raftq_k8s.library import *  # noqa: F403

__all__ = [  # noqa: F405
    "AddLearner",
    "Applied",
    "BadMessage",
    "ChangeRejected",
    "CloseSession",
    "DeleteKey",
    "DiskFull",
    "DocumentNotObject",
    "DocumentTooLarge",
    "Failover",
    "HistoryCompacted",
    "Incarnation",
    "Index",
    "InvalidTransferTarget",
    "KeyChange",
    "LeadershipState",
    "Member",
    "MemberId",
    "MemberStatus",
    "MemoryVolume",
    "NoLeader",
    "NodeStatus",
    "NotLeader",
    "NotStarted",
    "OpenSession",
    "OutcomeUnknown",
    "Overloaded",
    "PatchDocument",
    "PatchTooExpensive",
    "PauseCluster",
    "PersistAgent",
    "PromoteLearner",
    "PutKey",
    "PutKeyIf",
    "RaftEvent",
    "RaftNode",
    "RaftPersistentData",
    "RaftRole",
    "Raftq",
    "RaftqOptions",
    "RaiseClusterVersion",
    "Recorded",
    "RemoveMember",
    "ReplaceDocument",
    "ReplaceIncarnation",
    "ReplaceVoters",
    "ReplyForgotten",
    "ResumeCluster",
    "RevisionCondition",
    "RevisionMismatch",
    "SequenceReused",
    "SessionClosed",
    "SessionCommand",
    "SessionExpired",
    "SessionOpened",
    "SqliteVolume",
    "TooLarge",
    "TooManySessions",
    "Transaction",
    "TransactionApplied",
    "TransferFailed",
    "UnknownEvent",
    "VolumeFull",
    "VolumeLocked",
    "VolumeUnusable",
    "WriteFailed",
    "encode_command",
]

if not TYPE_CHECKING:  # a type checker would accept any name in a module that defines `__getattr__`

    def __getattr__(name: str) -> object:
        """Import a public name on first use.

        Importing lazily lets `raftq run --server` start faster, because it needs none of these names.
        """
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module("raftq_k8s.library"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
