"""An asyncio client for the HTTP API of a raftq cluster."""

from raftq_k8s.client.client import Client, Consistency, SnapshotStream
from raftq_k8s.client.errors import (
    ClientError,
    Compacted,
    InvalidResponse,
    NotAnObject,
    NotLeaderInTerm,
    PreconditionFailed,
    ProblemDetails,
    RequestOutcomeUnknown,
    RequestRejected,
    StorageFull,
    TokenUnreadable,
    Unauthorized,
    Unavailable,
    Unreachable,
)
from raftq_k8s.client.fencing_token import FencingToken
from raftq_k8s.client.models import (
    AgentStatus,
    Change,
    ChangeSet,
    HealthStatus,
    KeyValues,
    LabelStatus,
    LeaderInfo,
    MemberInfo,
    TransactionResult,
    Value,
    WriteResult,
)
from raftq_k8s.client.sessions import Condition, Delete, ExpectedRevision, Patch, Presence, Put, Replace, WriteSession
from raftq_k8s.client.state import State
from raftq_k8s.client.state_data import StateData
from raftq_k8s.state.listings import Order
from raftq_k8s.status.node import Failover

__all__ = [
    "AgentStatus",
    "Change",
    "ChangeSet",
    "Client",
    "ClientError",
    "Compacted",
    "Condition",
    "Consistency",
    "Delete",
    "ExpectedRevision",
    "Failover",
    "FencingToken",
    "HealthStatus",
    "InvalidResponse",
    "KeyValues",
    "LabelStatus",
    "LeaderInfo",
    "MemberInfo",
    "NotAnObject",
    "NotLeaderInTerm",
    "Order",
    "Patch",
    "PreconditionFailed",
    "Presence",
    "ProblemDetails",
    "Put",
    "Replace",
    "RequestOutcomeUnknown",
    "RequestRejected",
    "SnapshotStream",
    "State",
    "StateData",
    "StorageFull",
    "TokenUnreadable",
    "TransactionResult",
    "Unauthorized",
    "Unavailable",
    "Unreachable",
    "Value",
    "WriteResult",
    "WriteSession",
]
