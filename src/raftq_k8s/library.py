"""Imports the public names of `raftq_k8s`.

The package loads this module only when a program first uses one of these names.
"""

from raftq_k8s.node.config import PersistAgent as PersistAgent
from raftq_k8s.node.config import RaftqOptions as RaftqOptions
from raftq_k8s.node.errors import BadMessage as BadMessage
from raftq_k8s.node.errors import DocumentChanged as DocumentChanged
from raftq_k8s.node.errors import NoLeader as NoLeader
from raftq_k8s.node.errors import NotLeader as NotLeader
from raftq_k8s.node.errors import NotStarted as NotStarted
from raftq_k8s.node.errors import OutcomeUnknown as OutcomeUnknown
from raftq_k8s.node.errors import Overloaded as Overloaded
from raftq_k8s.node.errors import ReplyForgotten as ReplyForgotten
from raftq_k8s.node.errors import SequenceReused as SequenceReused
from raftq_k8s.node.errors import SessionExpired as SessionExpired
from raftq_k8s.node.errors import TooLarge as TooLarge
from raftq_k8s.node.errors import TooManySessions as TooManySessions
from raftq_k8s.node.errors import TransferFailed as TransferFailed
from raftq_k8s.node.errors import UnknownEvent as UnknownEvent
from raftq_k8s.node.errors import VolumeFull as VolumeFull
from raftq_k8s.node.errors import WriteRejected as WriteRejected
from raftq_k8s.node.events.bus import RaftEvent as RaftEvent
from raftq_k8s.node.events.bus import RaftNode as RaftNode
from raftq_k8s.node.raftq import Raftq as Raftq
from raftq_k8s.node.status import Failover as Failover
from raftq_k8s.node.status import MemberStatus as MemberStatus
from raftq_k8s.node.status import NodeStatus as NodeStatus
from raftq_k8s.node.status import RaftRole as RaftRole
from raftq_k8s.raft.consensus import InvalidTransferTarget as InvalidTransferTarget
from raftq_k8s.raft.membership import AddLearner as AddLearner
from raftq_k8s.raft.membership import ChangeRejected as ChangeRejected
from raftq_k8s.raft.membership import Member as Member
from raftq_k8s.raft.membership import PromoteLearner as PromoteLearner
from raftq_k8s.raft.membership import RaiseClusterVersion as RaiseClusterVersion
from raftq_k8s.raft.membership import RemoveMember as RemoveMember
from raftq_k8s.raft.membership import ReplaceIncarnation as ReplaceIncarnation
from raftq_k8s.raft.membership import ReplaceVoters as ReplaceVoters
from raftq_k8s.raft.output import LeadershipState as LeadershipState
from raftq_k8s.raft.types import Incarnation as Incarnation
from raftq_k8s.raft.types import Index as Index
from raftq_k8s.raft.types import MemberId as MemberId
from raftq_k8s.state import commands
from raftq_k8s.state.commands import Applied as Applied
from raftq_k8s.state.commands import CloseSession as CloseSession
from raftq_k8s.state.commands import DeleteKey as DeleteKey
from raftq_k8s.state.commands import DocumentNotObject as DocumentNotObject
from raftq_k8s.state.commands import DocumentTooLarge as DocumentTooLarge
from raftq_k8s.state.commands import OpenSession as OpenSession
from raftq_k8s.state.commands import PatchDocument as PatchDocument
from raftq_k8s.state.commands import PatchTooExpensive as PatchTooExpensive
from raftq_k8s.state.commands import PauseCluster as PauseCluster
from raftq_k8s.state.commands import PutKey as PutKey
from raftq_k8s.state.commands import PutKeyIf as PutKeyIf
from raftq_k8s.state.commands import Recorded as Recorded
from raftq_k8s.state.commands import ReplaceDocument as ReplaceDocument
from raftq_k8s.state.commands import ResumeCluster as ResumeCluster
from raftq_k8s.state.commands import RevisionCondition as RevisionCondition
from raftq_k8s.state.commands import RevisionMismatch as RevisionMismatch
from raftq_k8s.state.commands import SessionClosed as SessionClosed
from raftq_k8s.state.commands import SessionCommand as SessionCommand
from raftq_k8s.state.commands import SessionOpened as SessionOpened
from raftq_k8s.state.commands import Transaction as Transaction
from raftq_k8s.state.commands import TransactionApplied as TransactionApplied
from raftq_k8s.state.document import HistoryCompacted as HistoryCompacted
from raftq_k8s.state.document import KeyChange as KeyChange
from raftq_k8s.storage.persist_agent import RaftPersistentData as RaftPersistentData
from raftq_k8s.storage.sqlite import SqliteVolume as SqliteVolume
from raftq_k8s.storage.volume import DiskFull as DiskFull
from raftq_k8s.storage.volume import MemoryVolume as MemoryVolume
from raftq_k8s.storage.volume import VolumeLocked as VolumeLocked
from raftq_k8s.storage.volume import VolumeUnusable as VolumeUnusable
from raftq_k8s.storage.volume import WriteFailed as WriteFailed

encode_command = commands.encode
