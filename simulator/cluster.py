"""A simulated cluster of nodes and clients, and the check that it recovers when the faults stop (invariant 11)."""

from collections.abc import Callable

from raftq_k8s.raft.bootstrap import BootstrapRule
from raftq_k8s.raft.election import MAX_DISK_ALLOWANCE
from raftq_k8s.raft.membership import BootstrapRecord, Member
from raftq_k8s.raft.types import ClusterId, MemberId, Milliseconds, Term
from raftq_k8s.state.commands import PutKey
from simulator.administrator import SimulatedAdministrator
from simulator.applications import SimulatedApplication, TermHistory
from simulator.clients import SimulatedClient, SimulatedClients, SimulatedSessionClient
from simulator.determinism import EventRecorder, SimulationRng
from simulator.election import SimulatedElection
from simulator.faults import FaultPlan
from simulator.invariants import Invariant, Violation
from simulator.machine import SimulatedMachine
from simulator.network import SILENCE_TIMEOUT, NetworkConditions, SimulatedNetwork
from simulator.node import SimulatedNode
from simulator.observer import ClusterObserver

ELECTION_TIMEOUTS = 10
"""Number of maximum election timeouts within which a leader must be established after the faults."""
RECONNECT_TIME: Milliseconds = 3000.0
"""Time within which all members that can be reached are connected."""


class SimulatedCluster:
    def __init__(self, plan: FaultPlan) -> None:
        self.plan = plan
        self.events = EventRecorder()
        self.network = SimulatedNetwork(
            self.events, SimulationRng(plan.seed, 2), NetworkConditions(plan.latency), plan.stream
        )
        self.observer = ClusterObserver(self.events)
        self.machines: list[SimulatedMachine] = []
        """The same as `nodes`, for the clients."""
        self.nodes: list[SimulatedNode] = []
        self.clients = SimulatedClients(self.events, self.observer, self.machines, plan.keys)
        self.administrator = SimulatedAdministrator(
            self.events, self.clients, self.machines, SimulationRng(plan.seed, 600)
        )
        self.term_history = TermHistory(self.observer)
        names = tuple(MemberId(f"n{number}") for number in range(len(plan.configs)))
        initial = names[: plan.initial_members]
        self._bootstrap_rule = BootstrapRule(initial, proposer=initial[0])
        self._join_rule = BootstrapRule(initial, proposer=None)
        for number, name in enumerate(names):
            node = self._new_node(name, number, host=name)
            node.enabled = number < plan.initial_members
            self.nodes.append(node)
            self.machines.append(node)
        if plan.bootstrapped:
            record = BootstrapRecord(ClusterId("simulated"), tuple(self._initial_members), Term(1))
            for node in self.nodes[: plan.initial_members]:
                node.disk.contents.bootstrap_record = record

    def _new_node(self, name: MemberId, number: int, host: MemberId) -> SimulatedNode:
        plan = self.plan
        node = SimulatedNode(
            name,
            number,
            plan.configs[number],
            plan.snapshots,
            self._bootstrap_rule if number < plan.initial_members else self._join_rule,
            self.events,
            self.network,
            self.observer,
            self.clients,
            SimulationRng(plan.seed, 100 + number),
            host,
        )
        node.disk.latency = plan.disk_latency
        node.resign_if_disk_full = plan.resign_if_disk_full
        self.observer.logs.machines[name] = node
        self.network.add(node)
        return node

    def start_second_process(self, first: SimulatedNode) -> SimulatedNode:
        """Create another process of the same member on another host, with a copy of its volume. It replaces `first` in
        `nodes`."""
        second = self._new_node(first.name, first.number, host=MemberId(f"{first.name}-again"))
        second.take_volume_of(first)
        self.nodes[first.number] = self.machines[first.number] = second
        return second

    def start(self) -> None:
        plan = self.plan
        for node in self.nodes:
            node.start()
        for number in range(plan.clients):
            rng = SimulationRng(plan.seed, 200 + number)
            self.clients.schedule(SimulatedClient(f"c{number}", rng, plan.think_time, plan.retries))
        for number in range(plan.session_clients):
            rng = SimulationRng(plan.seed, 300 + number)
            checks = self.observer.sessions
            SimulatedSessionClient(
                f"s{number}", rng, plan.think_time, self.clients, checks, self.events, self.machines
            ).schedule()
        if plan.candidates:
            SimulatedElection(plan, self.events, self.nodes, self.clients, SimulationRng(plan.seed, 400)).start()
        if plan.applications:
            for node in self.nodes:
                rng = SimulationRng(plan.seed, 500 + node.number)
                SimulatedApplication(node, self.machines, rng, self.clients, self.term_history, self.events).schedule()

    # ---------------------------------------------------------------------------------------------------------- members

    @property
    def _initial_members(self) -> list[Member]:
        return [node.member for node in self.nodes[: self.plan.initial_members]]

    @property
    def members(self) -> list[SimulatedNode]:
        """Nodes of the latest committed configuration that are not lost, and whose volumes are intact."""
        members = self.observer.memberships.latest.members or self._initial_members
        return [node for node in self.nodes if node.member in members and node.enabled and not node.disk.corrupt]

    @property
    def _expected_members(self) -> list[SimulatedNode]:
        """Nodes that must be members in the end: all that run, support the cluster version, and were neither removed
        nor asked to leave."""
        memberships = self.observer.memberships
        return [
            node
            for node in self.nodes
            if node.enabled
            and not node.disk.corrupt
            and not node.leaving
            and not memberships.was_removed(node.member)
            and node.config.supported_versions.newest >= memberships.latest.cluster_version
        ]

    # --------------------------------------------------------------------------------------------------------- recovery

    def check_survivors_commit(self) -> None:
        """Run on without faults until a write succeeds, unless no surviving voter may lead."""
        self._wait_for_connections()
        self._wait_for_leader(lambda: self._has_established_leader() or not self._has_eligible_voter())
        if not self._has_eligible_voter():
            return
        committed = self.administrator.commit(PutKey("probe", b"1"), self._election_time)
        if not committed and self._has_eligible_voter():
            raise Violation(Invariant.LIVENESS, f"the surviving members commit no write: {self._describe_nodes()}")

    def check_recovery(self) -> None:
        """Run on without faults, until all members are connected, a leader is established, and all members agree."""
        replace_after = max(config.replace_incarnation_after for config in self.plan.configs)
        self.administrator.keep_resuming()
        self._wait_for_connections()
        self._wait_for_leader(self._has_established_leader)
        timeout = self._election_time + len(self.nodes) * (replace_after + RECONNECT_TIME)
        if not self.events.run_until(self.events.now + timeout, self._all_converged):
            raise Violation(
                Invariant.LIVENESS,
                f"the members do not converge on the same state within {timeout / 1000:.0f} s: "
                f"{self._describe_nodes()}",
            )
        if len({node.state.serialized() for node in self.members}) != 1:
            raise Violation(
                Invariant.STATE_MACHINE_SAFETY, "the members' states differ, although all have applied the same log"
            )
        self._wait_for_lowered_periods()

    @property
    def _election_time(self) -> Milliseconds:
        return ELECTION_TIMEOUTS * max(node.config.maximum_election_timeout for node in self.nodes)

    def _has_eligible_voter(self) -> bool:
        """Return whether a survivor may lead, and is a voter whether or not a pending change is committed."""
        survivors = self.members
        committed = self.observer.memberships.committed[-1:]
        committed_at = committed[0][0] if committed else -1
        pending = [each for node in survivors for each in node.history.configurations if each[0] > committed_at]
        return any(
            node.eligible and all(node.member in membership.voters for _, membership in committed + pending)
            for node in survivors
        )

    def _wait_for_lowered_periods(self) -> None:
        """Wait until no member would refuse votes after a restart for longer than it is configured to."""

        def too_long() -> list[MemberId]:
            return [
                node.name
                for node in self.members
                if node.disk.hard_state.longest_refusal_period > node.config.vote_refusal_period
            ]

        if too_long() and not self.events.run_until(self.events.now + self._election_time, lambda: not too_long()):
            raise Violation(
                Invariant.LIVENESS,
                f"an earlier, longer vote refusal period stays on the volume of {', '.join(too_long())}: "
                f"{self._describe_nodes()}",
            )

    def _wait_for_connections(self) -> None:
        if not self.events.run_until(self.events.now + SILENCE_TIMEOUT[1] + RECONNECT_TIME, self._all_connected):
            raise Violation(
                Invariant.LIVENESS, f"the members do not reconnect after the faults stop: {self._describe_nodes()}"
            )

    def _disk_allowance(self) -> Milliseconds:
        """Return the longest extra time that a candidate allows for slow disks, based on the most recent sync times."""
        slowest = max(
            (raft.outbox.last_sync_time for node in self.nodes if (raft := node.raft) is not None), default=0.0
        )
        return min(4 * slowest, MAX_DISK_ALLOWANCE)

    def _all_connected(self) -> bool:
        members = self.members
        return all(
            self.network.is_connected(one.host, other.name) for one in members for other in members if one != other
        )

    def _wait_for_leader(self, is_done: Callable[[], bool]) -> None:
        """Wait until `is_done`, for as long as it may take to establish a leader.

        A leader that was elected in time may first have to replicate to a quorum what it lacks, one entry at a time
        where messages are small and slow. So the wait continues as long as the same leader makes progress.
        """
        timeout = self._election_time + self._disk_allowance()
        previous_term, previous_progress = None, 0
        while not self.events.run_until(self.events.now + timeout, is_done):
            term, progress = self._leader_term(), self._replication_progress()
            if term is None or (previous_term is not None and (term != previous_term or progress <= previous_progress)):
                raise Violation(
                    Invariant.LIVENESS,
                    f"no leader is established within {ELECTION_TIMEOUTS} maximum election timeouts after the faults "
                    f"stop: {self._describe_nodes()}",
                )
            previous_term, previous_progress = term, progress

    def _leader_term(self) -> Term | None:
        return max((raft.term for node in self.nodes if node.is_leader and (raft := node.raft)), default=None)

    def _replication_progress(self) -> int:
        """Sum of all synced log entries and received snapshot bytes: it grows as long as a member receives what it
        lacks."""
        cores = [raft for node in self.nodes if (raft := node.raft) is not None]
        return sum(
            raft.log.stable + (raft.incoming_snapshot.size if raft.incoming_snapshot is not None else 0)
            for raft in cores
        )

    def _has_established_leader(self) -> bool:
        return any(node.up and node.driver.leadership.established for node in self.nodes)

    def _all_converged(self) -> bool:
        if not self._has_established_leader():
            return False
        members = self.members
        last = max(raft.log.last_index for node in members if (raft := node.raft) is not None)
        for node in members:
            raft = node.raft
            if raft is None or not last == raft.applied == raft.commit == raft.log.last_index == raft.log.stable:
                return False
        return all(node in members for node in self._expected_members)

    def _describe_nodes(self) -> str:
        return "; ".join(
            f"{node.name} {raft.leadership.role} in term {raft.term}, commit index {raft.commit}, last index "
            f"{raft.log.last_index}{'' if node.eligible else ', may not lead'}"
            if (raft := node.raft) is not None
            else f"{node.name} {'not bootstrapped' if node.up else 'down'}"
            for node in self.nodes
        )
