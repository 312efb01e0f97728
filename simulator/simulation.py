"""Runs one simulation: injects the faults of a plan into a cluster, and reports the first violated invariant."""

from copy import replace

import msgspec

from raftq_k8s.raft.membership import Member, Membership, ReplaceVoters
from raftq_k8s.raft.types import NEVER, Instant, MemberId, Milliseconds, Term
from raftq_k8s.storage.volume import DiskSpace
from simulator.cluster import SimulatedCluster
from simulator.determinism import SimulationRng
from simulator.disk import RESERVE_ONLY
from simulator.fault_scripts import run_script
from simulator.faults import Fault, FaultPlan, with_timings
from simulator.invariants import Invariant, Violation
from simulator.membership_checks import is_quorum, latest_configuration
from simulator.node import SimulatedNode
from simulator.workload import marked_commands

LOSS_DETECTION_TIME: Milliseconds = 1000.0
"""A leader may still count on a voter that was lost within this time. No vote refusal period is longer."""

QUICK_RESTART = 10.0
"""Milliseconds for which the faults `slow-load` and `reconfigure` keep a process down."""


class FoundViolation(msgspec.Struct, frozen=True):
    """A broken invariant, and the step that broke it."""

    seed: int
    step: int
    at_ms: Milliseconds
    invariant: Invariant
    what: str


class SimulationResult(msgspec.Struct, frozen=True):
    seed: int
    violation: FoundViolation | None
    simulated_ms: Milliseconds
    steps: int
    elections: int
    commits: int
    reads: int
    """Linearizable reads, by read index, on any node."""
    lease_reads: int
    snapshots: int
    installed_snapshots: int
    has_compared_checksums: bool
    """Snapshots that replaced a log."""
    redeliveries: int
    """Messages that were delivered again in a later term."""
    faults: dict[str, int]
    history_digest: int
    """Digest of every step. Equal digests mean equal histories."""


def simulate(plan: FaultPlan) -> SimulationResult:
    return Simulation(plan).run()


class Simulation:
    def __init__(self, plan: FaultPlan) -> None:
        self.cluster = SimulatedCluster(plan)
        self._plan = plan
        self._events = self.cluster.events
        self._network = self.cluster.network
        self._conditions = self.cluster.network.conditions
        self._faults: dict[str, int] = {}
        self._ended = False
        self._volume_lost_at: Instant = NEVER

    def run(self) -> SimulationResult:
        violation = None
        try:
            with marked_commands():
                self._run()
        except Violation as broken:
            violation = self._found(broken.invariant, broken.description)
        except Exception as error:
            violation = self._found(Invariant.NO_EXCEPTION, f"{type(error).__name__}: {error}")
        observer, readers = self.cluster.observer, self.cluster.clients.readers
        return SimulationResult(
            seed=self._plan.seed,
            violation=violation,
            simulated_ms=self._events.now,
            steps=self._events.steps,
            elections=len(observer.leader_of),
            commits=len(observer.logs.committed),
            reads=readers.reads,
            lease_reads=readers.lease_reads,
            snapshots=observer.logs.snapshots,
            installed_snapshots=observer.logs.installed_snapshots,
            has_compared_checksums=observer.agreed_index > 0,
            redeliveries=self._network.redeliveries,
            faults=self._faults,
            history_digest=observer.history_digest,
        )

    def _found(self, invariant: Invariant, description: str) -> FoundViolation:
        return FoundViolation(self._plan.seed, self._events.steps, self._events.now, invariant, description)

    def _run(self) -> None:
        self.cluster.start()
        for fault in self._plan.faults:
            self._events.at(fault.at, self._inject, fault)
        self._events.run_until(self._plan.duration)
        lost = self._lose_minority()
        self._end_faults()
        ineligible = [node for node in self.cluster.nodes if not node.eligible]
        if lost or ineligible:
            self.cluster.check_survivors_commit()
        for node in ineligible:
            node.set_nofailover(False)
            node.set_drained(False)
        for node in lost:
            node.enabled = True
            node.set_nofailover(False)
            node.start()
        self.cluster.check_recovery()
        self.cluster.clients.check_all_answered()
        self.cluster.clients.history.check()
        self.cluster.term_history.check()

    # ----------------------------------------------------------------------------------------------------------- faults

    def _inject(self, fault: Fault) -> None:
        if self._ended:
            return
        self._faults[fault.kind] = self._faults.get(fault.kind, 0) + 1
        node = self.cluster.nodes[fault.node]
        match fault.kind:
            case "crash":
                node.crash(silently=fault.amount > 0)
                self._events.after(fault.duration, node.start)
            case "crash-all":
                for each in self.cluster.nodes:
                    each.crash(silently=fault.amount > 0)
                    self._events.after(fault.duration, each.start)
            case "wipe" if self._can_lose(node):
                self._volume_lost_at = self._events.now
                node.replace_volume(silently=fault.amount > 0)
                self._events.after(fault.duration, node.start)
            case "corrupt" if self._can_lose(node):
                self._volume_lost_at = self._events.now
                node.crash(silently=False)
                node.disk.corrupt = True
            case "join":
                node.enabled = True
                node.start()
            case "leave":
                self._leave(node, fault)
            case "replace-voters":
                self._replace_voters({fault.node, *fault.others})
            case "freeze" | "pause":
                node.freeze(fault.duration)
            case "drift":
                node.set_clock_rate(fault.amount)
            case "partition" | "one-way" | "bridge" | "flap":
                self._cut(fault)
            case "refuse":
                self._refuse(fault)
            case "break":
                for other in fault.others:
                    self._network.break_between(node.name, self.cluster.nodes[other].name)
            case "lossy":
                self._set_loss(fault.amount)
                self._events.after(fault.duration, self._set_loss, 0.0)
            case "redeliver":
                self._set_redelivery(fault.amount)
                self._events.after(fault.duration, self._set_redelivery, 0.0)
            case "slow-network":
                self._set_slowdown(fault.amount)
                self._events.after(fault.duration, self._set_slowdown, 1.0)
            case "slow-disk":
                node.disk.slowdown = fault.amount
                self._events.after(fault.duration, node.disk.repair)
            case "slow-load":
                node.crash(silently=False)
                node.disk.delays_state = True
                self._events.after(QUICK_RESTART, node.start)
                self._events.after(fault.duration, node.disk.repair)
            case "full-disk":
                node.disk.full = True
                self._events.after(fault.duration, node.disk.repair)
            case "observe-term":
                raft = node.raft
                if raft is not None:
                    node.observe_term(Term(raft.term + int(fault.amount)))
            case "transfer":
                for each in self.cluster.nodes:
                    if each.is_leader and fault.amount:
                        each.resign()
                    elif each.is_leader:
                        each.transfer_to(node.name)
            case "nofailover" if any(each.up and not each.nofailover for each in self._others(node)):
                node.set_nofailover(True)
            case "drain":
                node.set_drained(True)
                if fault.amount and node.up:
                    node.resign()
                self._events.after(fault.duration, self._end_drain, node)
            case "reconfigure" if node.up:
                node.set_drained(True)
                node.resign()
                self._events.after(fault.duration, self._reconfigure, node, fault)
            case "pause-cluster":
                self.cluster.administrator.pause(node, fault.duration)
            case "low-space" if node.up:
                node.disk_space_changed(RESERVE_ONLY)
                self._events.at(min(fault.at + fault.duration, self._plan.duration), self._free_space, node)
            case "rolled-back" | "twin" | "scarce":
                run_script(self.cluster, fault)
            case _:
                pass

    def _end_faults(self) -> None:
        self._ended = True
        self.cluster.clients.stopped = True
        self._set_loss(0.0)
        self._set_redelivery(0.0)
        self._set_slowdown(1.0)
        self._conditions.refused.clear()
        for direction in list(self._conditions.cut):
            self._network.restore([direction] * self._conditions.cut[direction])
        for node in self.cluster.nodes:
            node.disk.repair()
            node.thaw(node.freezes)
            node.start()

    def _lose_minority(self) -> list[SimulatedNode]:
        """Take down as many of the plan's `lost_members` as the quorum allows, the leader first, and return them."""
        rng = SimulationRng(self._plan.seed, 11)
        members = self.cluster.members
        lost: list[SimulatedNode] = []
        for node in sorted(rng.sample(members, len(members)), key=lambda each: not each.is_leader):
            if len(lost) < self._plan.lost_members and self._can_lose(node, *lost):
                lost.append(node)
                node.enabled = False
                node.crash(silently=rng.chance(0.5))
                self._faults["lost"] = len(lost)
        return lost

    def _others(self, node: SimulatedNode) -> list[SimulatedNode]:
        return [each for each in self.cluster.members if each is not node]

    def _end_drain(self, node: SimulatedNode) -> None:
        if not self._ended:  # the survivors must commit a write while the drain lasts
            node.set_drained(False)

    def _reconfigure(self, node: SimulatedNode, fault: Fault) -> None:
        if self._ended:
            return
        assert fault.timings is not None
        node.crash(silently=False)
        node.config = with_timings(node.config, fault.timings)
        if fault.amount:
            node.config = replace(node.config, lease_reads=not node.config.lease_reads)
        self._events.after(QUICK_RESTART, node.start)

    @staticmethod
    def _free_space(node: SimulatedNode) -> None:
        node.disk_space_changed(DiskSpace())

    def _set_loss(self, probability: float) -> None:
        self._conditions.lost = self._conditions.duplicated = self._conditions.reordered = probability

    def _set_redelivery(self, probability: float) -> None:
        self._conditions.redelivered = probability

    def _set_slowdown(self, factor: float) -> None:
        self._conditions.slowdown = factor

    def _cut(self, fault: Fault) -> None:
        names = [node.name for node in self.cluster.nodes]
        near = {fault.node} | (set(fault.others) if fault.kind == "partition" else set())
        far = set(range(len(names))) - near if fault.kind == "partition" else set(fault.others)
        directions = [(names[one], names[other]) for one in sorted(near) for other in sorted(far)]
        if fault.kind != "one-way":
            directions += [(other, one) for one, other in directions]
        if fault.kind == "flap":
            self._flap(directions, fault.amount, self._events.now + fault.duration)
        else:
            if fault.amount:
                for one, other in directions:
                    self._network.break_between(one, other)
            self._network.cut(directions)
            self._events.after(fault.duration, self._network.restore, directions)

    def _refuse(self, fault: Fault) -> None:
        node = self.cluster.nodes[fault.node].name
        directions = [(self.cluster.nodes[other].name, node) for other in fault.others]
        if fault.amount:
            directions += [(other, one) for one, other in directions]
        self._network.refuse(directions)
        self._events.after(fault.duration, self._network.accept, directions)

    def _flap(self, directions: list[tuple[MemberId, MemberId]], period: Milliseconds, until: Instant) -> None:
        if self._ended or self._events.now >= until:
            return
        self._network.cut(directions)
        self._events.after(period / 2, self._network.restore, directions)
        self._events.after(period, self._flap, directions, period, until)

    # ---------------------------------------------------------------------------------- volumes, and changes of members

    def _can_lose(self, *lost: SimulatedNode) -> bool:
        """Whether the cluster can survive the loss of these nodes or their volumes.

        Every configuration that is in force, or may become so, needs a quorum without them, and without the members
        that are leaving. Before all initial members hold the bootstrap record, the loss of one of their volumes may be
        the end of the cluster.
        """
        nodes = self.cluster.nodes
        initial = nodes[: self._plan.initial_members]
        if any(each.disk.contents.bootstrap_record is None for each in initial if not each.disk.wipes):
            return False
        kept = {each.member for each in nodes if not each.disk.corrupt} - {each.member for each in lost}
        leaving = {each.member for each in nodes if each.leaving}
        memberships = [membership for each in nodes for _, membership in each.history.configurations]
        return all(
            is_quorum(_with_lost_learners(each, kept), kept.__contains__)
            and is_quorum(_with_lost_learners(_without(each, leaving), kept), kept.__contains__)
            for each in (self.cluster.observer.memberships.latest, *memberships)
        )

    def _leave(self, node: SimulatedNode, fault: Fault) -> None:
        """Make the member request its own removal. If `fault.amount` is set, also request the removal from the leader.

        Do nothing shortly after a volume was lost, because the leader has not noticed the loss yet and the removal
        could break the quorum.
        """
        if self._events.now < self._volume_lost_at + LOSS_DETECTION_TIME:
            return
        node.leaving = True
        node.remove_member(node.name)
        if fault.amount:
            for each in self.cluster.nodes:
                if each.is_leader:
                    each.remove_member(node.name)
        self._events.after(fault.duration, self._rejoin, node)

    def _rejoin(self, node: SimulatedNode) -> None:
        """If the member was removed, let it return with an empty volume."""
        if self.cluster.observer.memberships.was_removed(node.member):
            node.replace_volume(silently=False)
            node.start()

    def _replace_voters(self, numbers: set[int]) -> None:
        machines = self.cluster.observer.logs.machines
        for node in self.cluster.nodes:
            if node.is_leader:
                voters = [each for each in latest_configuration(node).members if machines[each.name].number in numbers]
                kept = {each.member for each in self.cluster.nodes if not each.disk.corrupt}
                if 2 * len(kept.intersection(voters)) > len(voters):  # otherwise nothing could be committed any more
                    node.change(ReplaceVoters(tuple(voters)))


def _without(membership: Membership, leaving: set[Member]) -> Membership:
    staying = tuple(voter for voter in membership.voters if voter not in leaving)
    return replace(membership, voters=staying or membership.voters)


def _with_lost_learners(membership: Membership, kept: set[Member]) -> Membership:
    """The membership after a leader has promoted learners of whose loss it does not know yet."""
    lost = tuple(learner for learner in membership.learners if learner not in kept)
    return replace(membership, voters=(*membership.voters, *lost))
