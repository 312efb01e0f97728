"""Recovery from a lost quorum, which `raftq recover` requests from a running agent.

The volume is changed only after the node has stopped. The agent closes, archives its volume, converts the volume to
that of the new cluster or empties it, and restarts in the same process. A node that recently heard from a leader of its
cluster rejects the request. That leader has a quorum, so a recovery would create two clusters with the same name that
serve different data.
"""

import logging
import os
import platform
import secrets
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from raftq_k8s.agent.process import RecentLog, RestartWork
from raftq_k8s.agent.startup_tasks import allow_any_join, restrict_join, write_recovery_record
from raftq_k8s.api.agent import Diagnostics, OperationRefused
from raftq_k8s.kube.bootstrap_record import RecoveryRecord
from raftq_k8s.node import offline_recovery
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import NodeStatus
from raftq_k8s.raft.types import ClusterId, MemberId, Milliseconds
from raftq_k8s.storage.offline import archive_volume, copy_to_archive
from raftq_k8s.storage.sqlite import SqliteVolume

LEADERLESS_ELECTION_TIMEOUTS = 10
"""Time without a leader before a recovery is possible, in maximum election timeouts."""

log = logging.getLogger(__name__)


class LocalAgentOperations:
    """Operations on this agent that an operator requests over HTTP.

    An operation that is not allowed raises `OperationRefused` and changes nothing.
    """

    def __init__(
        self,
        node: Raftq,
        data: Path,
        member: MemberId,
        maximum_election_timeout: Milliseconds,
        *,
        request_restart: Callable[[RestartWork], bool],
        settings: Mapping[str, Any],
        recent_log: RecentLog,
    ) -> None:
        """Create the operations.

        `request_restart` closes the agent, runs the given work and restarts the process. It returns `False` if a
        restart was already requested.
        """
        self._node = node
        self._data = data
        self._member = member
        self._leaderless_ms = LEADERLESS_ELECTION_TIMEOUTS * maximum_election_timeout
        self._request_restart = request_restart
        self._settings = settings
        self._recent_log = recent_log
        self._objection: OperationRefused | None = None
        self.on_drain: Callable[[], object] = lambda: None
        """Called when an operator requests a drain of this agent."""

    def diagnose(self) -> Diagnostics:
        system = os.uname()
        return Diagnostics(
            python=platform.python_version(),
            system=f"{system.sysname} {system.release} {system.machine}",
            settings=self._settings,
            log=self._recent_log.lines(),
        )

    async def drain(self) -> None:
        self.on_drain()

    async def recover(self, old: ClusterId) -> ClusterId:
        """Restart as the only member of a new cluster that has this node's data. Return the ID of the new cluster."""
        status = self._node.status()
        if status.cluster != old:
            raise OperationRefused(
                f"this member belongs to {_describe(status.cluster)}, not {old}; nothing was changed"
            )
        self._check_leaderless(status)
        if status.fenced is None and status.waiting_for is not None:
            raise OperationRefused(f"{status.waiting_for}; nothing was changed")
        if status.member not in (*status.voters, *status.learners):
            raise OperationRefused(f"{status.member} is no longer a member of cluster {old}; nothing was changed")
        new = ClusterId(secrets.token_hex(8))

        def create_cluster() -> None:
            self._check_objection()
            copy = copy_to_archive(self._data, f"{old}-before-recovery")
            write_recovery_record(self._data, RecoveryRecord(new, recovered_from=old))  # ignored if the rest fails
            created = offline_recovery.recover(SqliteVolume(self._data, self._member), old, new)
            allow_any_join(self._data)
            log.warning(
                "recovered as the only member of the new cluster %s, term %d; a copy of the old volume is in %s",
                *(created.cluster, created.term, copy),
            )

        self._restart(create_cluster)
        return new

    async def join(self, new: ClusterId) -> None:
        """Restart, archive the volume, and join cluster `new` with an empty volume."""
        self.join_cluster(new)

    def join_cluster(self, new: ClusterId) -> None:
        status = self._node.status()
        if status.cluster == new:
            raise OperationRefused(f"this member already belongs to cluster {new}; nothing was changed")
        self._check_leaderless(status)

        def empty_volume() -> None:
            self._check_objection()
            restrict_join(self._data, new)  # this comes first, because an empty volume joins any cluster that it finds
            folder = archive_volume(self._data, f"{status.cluster or 'no-cluster'}-left")
            log.warning("joining cluster %s with an empty volume; the old volume was archived in %s", new, folder)

        self._restart(empty_volume)

    def join_recovered(self, new: ClusterId) -> None:
        """Try to join cluster `new`, which was recovered from this node's cluster according to the bootstrap record.

        If joining is refused, log the reason.
        """
        log.warning(
            "according to the bootstrap ConfigMap, this member's cluster was recovered as the new cluster %s", new
        )
        try:
            self.join_cluster(new)
        except OperationRefused as error:
            log.warning("cannot join the recovered cluster yet: %s", error)

    def check_still_leaderless(self) -> None:
        """Cancel a requested recovery or join if a leader has appeared since. Call this just before the node stops."""
        try:
            self._check_leaderless(self._node.status())
        except OperationRefused as error:
            self._objection = error

    def _check_objection(self) -> None:
        if self._objection is not None:
            raise self._objection

    def _restart(self, work: RestartWork) -> None:
        if not self._request_restart(work):
            raise OperationRefused("this agent is already restarting: try again in a moment")

    def _check_leaderless(self, status: NodeStatus) -> None:
        leaderless_ms = 0.0 if status.leader is not None else status.leaderless_ms
        if status.cluster is not None and leaderless_ms < self._leaderless_ms:
            found = (
                f"{status.leader} is the leader"
                if status.leader is not None
                else f"there has been no leader for only {leaderless_ms / 1000:.1f} s"
            )
            raise OperationRefused(
                f"{found}: recovery is only for a cluster that has permanently lost its quorum, and this member must "
                f"have had no leader for {self._leaderless_ms / 1000:g} s; nothing was changed"
            )


def _describe(cluster: ClusterId | None) -> str:
    return f"cluster {cluster}" if cluster is not None else "no cluster yet"
