"""Leader election, leader routing and replicated state on Kubernetes, with Raft running in the pods.

The main uses, in the order in which they happen:

- `discovery/poller.py` finds the StatefulSet's pods in the DNS records of its headless Service.
- `controllers/pods/controller.py` has the kopf handlers, which feed `ackNode` when pods are added or removed.
- `raft/` elects the leader, and `node/` runs it. `storage/sqlite.py` stores the term, vote and log on the volume.
- `controllers/routing/label.py` labels the leader's pod `role=leader`, and `proxy/` forwards its connections.
- `state/` applies the log to the replicated document, which `api/data.py` serves and `client/` reads and writes.
- `controllers/handover/` moves the leadership away from a pod that shuts down or cannot serve.
- `api/metrics.py` exports the term, the role and other metrics. `status/verdict/` judges whether traffic reaches the
  leader.
- `agent/agent.py` assembles all of this, and `cli/` is the command line.

`features/`, `wrapper/`, `client/lead/` and `cli/optional/` are optional features.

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
    "DocumentChanged",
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
    "WriteRejected",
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
