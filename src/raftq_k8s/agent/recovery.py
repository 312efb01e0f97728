"""Carries out `raftq recover` in a running agent, to recover from a lost quorum.

The agent stops its Raft node and archives its volume. It then either converts the volume to that of a new cluster, or
empties it to join such a cluster. Finally, it restarts in the same process.

The agent refuses the request if it recently heard from a leader of its cluster. That leader may still have a quorum, so
a recovery could create two clusters that have the same name but serve different data.
"""

import logging
import os
import platform
import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raftq_k8s.agent.process import RecentLog, RestartWork
from raftq_k8s.agent.startup_tasks import (
    allow_any_join,
    delete_fenced_volume_record,
    restrict_join,
    write_recovery_record,
)
from raftq_k8s.api.agent import Diagnostics, OperationRefused
from raftq_k8s.controllers.bootstrap.record import RecoveryRecord
from raftq_k8s.node import offline_recovery
from raftq_k8s.node.exclusion import OTHER_HISTORY
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import NodeStatus
from raftq_k8s.raft.types import ClusterId, MemberId, Milliseconds
from raftq_k8s.storage.offline import archive_volume, copy_to_archive
from raftq_k8s.storage.sqlite import SqliteVolume

LEADERLESS_ELECTION_TIMEOUTS = 10
"""How long a member must be without a leader before it accepts `raftq recover`, in maximum election timeouts."""

log = logging.getLogger(__name__)


@dataclass(eq=False, repr=False)
class LocalAgentOperations:
    """Carries out the HTTP requests to diagnose, drain or recover this agent.

    An operation that is not allowed raises `OperationRefused` and changes nothing.
    """

    node: Raftq
    data: Path
    member: MemberId
    maximum_election_timeout: Milliseconds
    request_restart: Callable[[RestartWork], bool]
    """See `Restart.request`."""
    begin_shutdown: Callable[[str], object]
    settings: Mapping[str, Any]
    recent_log: RecentLog
    _objection: OperationRefused | None = None

    def diagnose(self) -> Diagnostics:
        system = os.uname()
        return Diagnostics(
            python=platform.python_version(),
            system=f"{system.sysname} {system.release} {system.machine}",
            settings=self.settings,
            log=self.recent_log.lines(),
        )

    def drain(self) -> None:
        self.begin_shutdown("drain requested")

    def recover(self, old: ClusterId) -> ClusterId:
        """Schedule a restart that makes this member, with its data, the only member of a new cluster. Return its ID.

        `old` must be the ID of the member's current cluster.
        """
        status = self.node.status()
        if status.cluster != old:
            own = "no cluster yet" if status.cluster is None else f"cluster {status.cluster}"
            raise OperationRefused(
                f"cannot recover cluster {old}, because this member belongs to {own}; nothing was changed"
            )
        self._check_leaderless(status)
        if status.fenced is None and status.waiting_for not in (None, self.node.document_differs):
            raise OperationRefused(
                "cannot recover, because this member cannot take part in elections yet; nothing was changed. The "
                f"member's status is: {status.waiting_for}"
            )
        if status.member not in (*status.voters, *status.learners):
            raise OperationRefused(
                f"cannot recover cluster {old} on {status.member}, because {status.member} is no longer a member; "
                "nothing was changed"
            )
        new = ClusterId(secrets.token_hex(8))

        def create_cluster() -> None:
            self._check_objection()
            copy = copy_to_archive(self.data, f"{old}-before-recovery")
            write_recovery_record(self.data, RecoveryRecord(new, recovered_from=old))  # ignored if the rest fails
            created = offline_recovery.recover(SqliteVolume(self.data, self.member), old, new)
            allow_any_join(self.data)
            delete_fenced_volume_record(self.data)
            log.warning(
                "recovery complete: this agent is the only member of the new cluster %s, in Raft term %d; a copy of "
                "the old volume is in %s",
                *(created.cluster, created.term, copy),
            )

        self._restart(create_cluster)
        return new

    def join(self, new: ClusterId) -> None:
        """Schedule a restart that archives this member's volume. The member then joins cluster `new` with no data."""
        status = self.node.status()
        if status.cluster == new:
            raise OperationRefused(
                f"cannot join cluster {new}, because this member already belongs to it; nothing was changed"
            )
        self._check_leaderless(status)

        def empty_volume() -> None:
            self._check_objection()
            restrict_join(self.data, new)  # this comes first, because an empty volume joins any cluster that it finds
            kind = "rolled-back" if status.fenced in OTHER_HISTORY else "left"  # `archive_watch.py` reports the former
            folder = archive_volume(self.data, f"{status.cluster or 'no-cluster'}-{kind}")
            log.warning("joining cluster %s with an empty volume; the old volume was archived in %s", new, folder)

        self._restart(empty_volume)

    def join_recovered(self, new: ClusterId) -> None:
        """Try to join the cluster `new`, which `raftq recover` has created. If joining is refused, log the reason.

        This is called when the bootstrap ConfigMap shows that a recovery has replaced this member's cluster with `new`.
        """
        log.warning(
            "the bootstrap ConfigMap shows that a recovery has replaced this member's cluster with the new cluster %s",
            new,
        )
        try:
            self.join(new)
        except OperationRefused as error:
            log.warning("not joining the recovered cluster yet: %s", error)

    def check_still_leaderless(self) -> None:
        """Cancel a scheduled recovery or join if the cluster has a leader by now, or recently had one.

        Call this just before the Raft node stops.
        """
        try:
            self._check_leaderless(self.node.status())
        except OperationRefused as error:
            self._objection = error

    def _check_objection(self) -> None:
        if self._objection is not None:
            raise self._objection

    def _restart(self, work: RestartWork) -> None:
        if not self.request_restart(work):
            raise OperationRefused(
                "cannot start a recovery, because this agent is already restarting; try again in a moment"
            )

    def _check_leaderless(self, status: NodeStatus) -> None:
        if status.passes_on_log:
            raise OperationRefused(
                "cannot recover, because this member has a quorum, and is copying its log to the next leader; nothing "
                "was changed"
            )
        required_ms = LEADERLESS_ELECTION_TIMEOUTS * self.maximum_election_timeout
        leaderless_ms = 0.0 if status.leader is not None else status.leaderless_ms
        if status.cluster is not None and leaderless_ms < required_ms:
            found = (
                f"cannot recover, because the cluster still has a leader ({status.leader})"
                if status.leader is not None
                else "cannot recover yet, because this member has been without a leader for only "
                f"{leaderless_ms // 100 / 10:.1f} s"
            )
            raise OperationRefused(
                f"{found}; recovery is only for a permanently lost quorum, and is allowed after "
                f"{required_ms / 1000:g} s without a leader; nothing was changed"
            )
