"""Faults that follow a script, because at a random time they would be undetectable or have no effect.

A member that starts from an *old copy of its volume* has forgotten the votes and acknowledgements that it sent after
the copy was made. If *two processes use copies of one volume*, neither knows what the other sends. No protocol can make
these cases safe in general. However, a peer that has seen the newer state can detect the problem and reject the
outdated process, which then stops participating. The scripts therefore make the process reach such a peer first. If it
reached other peers first, it could vote twice without being detected. `simulator/README.md` lists this limit.

A *full disk* does not endanger safety. Its script waits for a leader, fills the leader's disk, and checks that the
leader transfers its leadership.
"""

from copy import deepcopy

from raftq_k8s.raft.progress import Leader
from raftq_k8s.raft.types import MemberId, Milliseconds
from raftq_k8s.storage.volume import DiskSpace
from simulator.cluster import SimulatedCluster
from simulator.disk import RESERVE_ONLY
from simulator.faults import Fault
from simulator.invariants import Invariant, Violation
from simulator.node import SimulatedNode

POLL_INTERVAL: Milliseconds = 50.0
REJECTION_TIMEOUT: Milliseconds = 8_000.0
"""Enough to be dialled, to complete a handshake and to receive its result."""
TRANSFER_TIMEOUT: Milliseconds = 6_000.0
"""Several maximum election timeouts: one of the attempted transfers succeeds within it."""
REJOIN_DELAY: Milliseconds = 3_000.0

ALL_DISKS = 1500.0
"""Above this amount a `scarce` fault concerns every disk, and not only that of the leader."""


def run_script(cluster: SimulatedCluster, fault: Fault) -> None:
    node = cluster.nodes[fault.node]
    match fault.kind:
        case "rolled-back":
            _RolledBackVolume(cluster, node, fault)
        case "twin":
            _SecondProcess(cluster, node, fault)
        case _:
            _DiskFull(cluster, fault)


class _RejectedProcess:
    """A process that must be rejected by the first peers that it reaches."""

    def __init__(self, cluster: SimulatedCluster, node: SimulatedNode, fault: Fault) -> None:
        self._cluster, self._node, self._fault = cluster, node, fault
        self._events, self._network = cluster.events, cluster.network
        self._cut: list[tuple[MemberId, MemberId]] = []

    def _directions_except(self, hosts: set[MemberId]) -> list[tuple[MemberId, MemberId]]:
        """Both directions between this node and all peers on other hosts than these."""
        own = self._node
        peers = [each.host for each in self._cluster.nodes if each.name != own.name and each.host not in hosts]
        return [(own.host, peer) for peer in peers] + [(peer, own.host) for peer in peers]

    def _wait_until_rejected(self, deadline: Milliseconds, description: str) -> None:
        raft = self._node.raft
        if raft is not None and raft.fenced is not None:
            self._events.after(self._fault.amount, self._rejected)
        elif self._events.now > deadline:
            raise Violation(
                Invariant.MEMBERSHIP_SAFETY,
                f"{self._node.host} runs {description}, and still participates after reaching a peer that should have "
                "rejected it",
            )
        else:
            self._events.after(POLL_INTERVAL, self._wait_until_rejected, deadline, description)

    def _rejected(self) -> None:
        """Let the rejected process reach all peers for a while, and then end it."""
        self._network.restore(self._cut)
        self._events.after(REJOIN_DELAY, self._end)

    def _end(self) -> None:
        self._node.crash(silently=False)


class _RolledBackVolume(_RejectedProcess):
    """Copy the volume, let the member continue for a while, and restore the copy."""

    def __init__(self, cluster: SimulatedCluster, node: SimulatedNode, fault: Fault) -> None:
        super().__init__(cluster, node, fault)
        self._copy = deepcopy(node.disk.contents)
        self._events.after(fault.duration, self._restore_copy)

    def _restore_copy(self) -> None:
        leader = self._leader_that_can_tell()
        if leader is None:
            if self._node.is_leader:
                self._node.resign()
            self._events.after(POLL_INTERVAL, self._restore_copy)
            return
        self._node.crash(silently=False)
        self._node.disk.roll_back(self._copy)
        self._cut = self._directions_except({leader.host})
        self._network.cut(self._cut)
        self._node.start()
        self._wait_until_rejected(self._events.now + REJECTION_TIMEOUT, "on an old copy of its volume")

    def _leader_that_can_tell(self) -> SimulatedNode | None:
        """A leader to which the member has acknowledged, in its term, entries that the copy lacks."""
        if not self._node.up or self._copy.bootstrap_record is None:
            return None
        for leader in self._cluster.nodes:
            raft = leader.raft
            if leader is self._node or leader.frozen or raft is None or not isinstance(raft.role, Leader):
                continue
            progress = raft.role.progress.get(self._node.name)
            if progress is not None and self._copy.last_index < progress.match_index:
                return leader
        return None

    def _end(self) -> None:
        """Its volume is archived, and the member joins as another incarnation."""
        self._node.replace_volume(silently=False)
        self._node.start()


class _SecondProcess(_RejectedProcess):
    """Freeze the process, cut it off, and start another one on a copy of its volume. Then let the first one resume, and
    reach only peers that have met the second."""

    def __init__(self, cluster: SimulatedCluster, node: SimulatedNode, fault: Fault) -> None:
        super().__init__(cluster, node, fault)
        self._cut = self._directions_except(set())
        if not node.up or node.disk.contents.bootstrap_record is None:
            return
        self._network.cut(self._cut)
        node.freeze(10 * fault.duration)
        second = cluster.start_second_process(node)
        second.start()
        self._events.after(fault.duration, self._resume, second)

    def _resume(self, second: SimulatedNode) -> None:
        met = {
            peer.host
            for peer in self._cluster.nodes
            if (raft := peer.raft) is not None
            and (process := raft.accepted.get(second.name)) is not None
            and second.up
            and process.is_same_process(second.driver.identity)
        }
        if not met:
            self._events.after(POLL_INTERVAL, self._resume, second)
            return
        unmet = self._directions_except(met)
        self._network.restore([direction for direction in self._cut if direction not in unmet])
        self._cut = unmet
        self._node.thaw(self._node.freezes)
        self._wait_until_rejected(
            self._events.now + REJECTION_TIMEOUT, "at the same time as a newer process of the same member"
        )


class _DiskFull:
    """Leave the leader nothing but its disk reserve for a while."""

    def __init__(self, cluster: SimulatedCluster, fault: Fault) -> None:
        self._cluster, self._fault, self._events = cluster, fault, cluster.events
        self._fill()

    def _fill(self) -> None:
        leader = next((each for each in self._cluster.nodes if each.is_leader and not each.frozen), None)
        if leader is None:
            self._events.after(POLL_INTERVAL, self._fill)
            return
        concerned = self._cluster.nodes if self._fault.amount > ALL_DISKS else [leader]
        for each in concerned:
            each.disk_space_changed(RESERVE_ONLY)
        if concerned == [leader]:
            self._wait_until_transferred(leader, self._events.now + TRANSFER_TIMEOUT)
        self._events.after(self._fault.duration + TRANSFER_TIMEOUT, self._free_space, concerned)

    def _wait_until_transferred(self, leader: SimulatedNode, deadline: Milliseconds) -> None:
        if not leader.is_leader or leader.frozen:
            return
        if self._events.now > deadline and len(leader.driver.status(leader.clock).connected) > 1:
            raise Violation(
                Invariant.LIVENESS, f"the leader {leader.host} has a full disk, but has not transferred its leadership"
            )
        self._events.after(POLL_INTERVAL, self._wait_until_transferred, leader, deadline)

    @staticmethod
    def _free_space(concerned: list[SimulatedNode]) -> None:
        for each in concerned:
            each.disk_space_changed(DiskSpace())
