"""The kinds of faults, and the plan of a simulation, which specifies what fails, when, and for how long.

The plan is generated from a seed before the simulation starts. It uses *swarm testing* (Groce and others, "Swarm
testing", 2012): each seed selects only some kinds of faults, and makes each kind rare or frequent. Some runs therefore
have many crashes and no partitions, and others the reverse. A plan is plain data, so it can be saved to a file,
replayed, and reduced by removing faults.
"""

from copy import replace

import msgspec

from raftq_k8s.config import resolve
from raftq_k8s.config.resolve import RaftTimings
from raftq_k8s.node.snapshots import SnapshotBounds
from raftq_k8s.raft.config import ELECTION_VERSION, SUPPORTED_VERSIONS, RaftConfig, VersionRange
from raftq_k8s.raft.types import Instant, Milliseconds
from simulator.determinism import SimulationRng


class Fault(msgspec.Struct, frozen=True, omit_defaults=True):
    kind: str
    at: Instant
    duration: Milliseconds = 0.0
    node: int = 0
    others: tuple[int, ...] = ()
    """Other nodes that the fault involves, such as those on the same side of a partition, or a connection's peer."""
    amount: float = 0.0
    """Parameter whose meaning depends on the kind of fault, such as a clock rate, slowdown factor or probability."""
    timings: RaftTimings | None = None
    """Timeouts with which the fault `reconfigure` restarts the node."""


class FaultPlan(msgspec.Struct, frozen=True):
    seed: int
    configs: tuple[RaftConfig, ...]
    """Raft configuration of each machine: first the initial members, then the machines that may join later."""
    initial_members: int
    bootstrapped: bool
    """Whether the cluster exists at the start. Otherwise the initial members bootstrap it."""
    stream: bool
    """Whether connections preserve the order of messages."""
    latency: tuple[Milliseconds, Milliseconds]
    disk_latency: tuple[Milliseconds, Milliseconds]
    clients: int
    session_clients: int
    keys: int
    think_time: Milliseconds
    retries: bool
    snapshots: SnapshotBounds
    duration: Milliseconds
    """Length of the period in which faults are injected. Afterwards, all faults stop and the cluster must recover."""
    faults: tuple[Fault, ...]
    candidates: int = 0
    """Number of containers that compete to run one singleton."""
    applications: bool = False
    """Whether each machine has an application whose writes name a term."""
    resign_if_disk_full: bool = True
    """The library's default is true, and the agent passes false."""
    lost_members: int = 0
    """Most members that go down when the other faults stop, the leader first. The rest must commit a write alone."""


BASIC_KINDS = {
    "crash": "A process is killed or its machine fails, and data that was not synced is lost",
    "crash-all": "All processes are killed simultaneously",
    "freeze": "A process is frozen for up to 30 s while its clock keeps running",
    "pause": "A process is frozen for a fraction of a second",
    "drift": "A member's clock runs up to 4% too fast or too slow, and its rate changes repeatedly",
    "partition": "The network splits into two sides, and connections between them break immediately or time out",
    "one-way": "Messages between two members are dropped in one direction",
    "bridge": "Two members cannot reach each other, but both can reach all other members",
    "flap": "Two members are repeatedly disconnected and reconnected",
    "break": "A connection between two members breaks, and both members notice",
    "refuse": "Connections to a member break and new ones are refused (in both directions if `amount` is 1)",
    "lossy": "Messages are lost, duplicated and reordered",
    "slow-network": "All messages are delayed",
    "slow-disk": "A member's disk becomes up to 400 times slower",
    "slow-load": "A process is killed, and its successor needs up to 9 s to load the snapshot",
    "full-disk": "A member's disk writes fail, so its process exits and cannot start until space is available",
    "wipe": "A member's volume is lost, and the member asks to rejoin as a new incarnation",
    "corrupt": "A member's volume is damaged and cannot be opened",
    "observe-term": "A member learns of a higher term from a source outside of Raft",
    "transfer": "The leader transfers its leadership to a random member (to the best candidate if `amount` is 1)",
    "join": "A new process starts and asks to join the cluster",
    "leave": "A member is removed from the cluster, and later asks to rejoin with an empty volume",
    "replace-voters": "The set of voters is replaced in one joint configuration change",
}
"""The default kinds of mutations and benchmarks. A change to this list changes the plans of their known seeds."""

FAULT_KINDS = BASIC_KINDS | {
    "nofailover": "A member may no longer lead, even after a restart",
    "drain": "A member may not lead for a while, or until it restarts (a leader also resigns if `amount` is 1)",
    "reconfigure": "A member shuts down and restarts with other timeouts (and switches `lease_reads` if `amount` is 1)",
    "pause-cluster": "Automatic membership changes and transfers are paused, as with `raftq pause`",
    "low-space": "A member's disk is temporarily full except for its reserve",
    "redeliver": "Raft messages of earlier terms are delivered a second time",
}

MANY_ELECTIONS_KINDS = ("observe-term", "partition", "transfer", "redeliver")
"""The kinds of faults that `with_many_elections` adds to a plan."""
MANY_ELECTIONS_SHARE = 0.2
"""Share of the seeds that get many elections, if all of `MANY_ELECTIONS_KINDS` are selected."""

SCRIPTED_KINDS = {
    "rolled-back": "A member's volume is replaced with an old copy, which the first peer that it reaches can detect",
    "twin": "A second process starts on a copy of a member's volume, and the first process later resumes",
    "scarce": "The leader's disk is temporarily full except for its reserve (all disks if `amount` is over 1500)",
    "programs": "Three containers compete to run a singleton, and are themselves killed, frozen and disconnected",
}
"""Scripted scenarios. Each has its own plan, and cannot be selected together with the kinds in `FAULT_KINDS`."""

_FAULTS_PER_MINUTE = {
    "wipe": 4.0,
    "corrupt": 1.0,
    "crash-all": 3.0,
    "freeze": 4.0,
    "slow-load": 6.0,
    "full-disk": 3.0,
    "observe-term": 6.0,
    "join": 6.0,
    "leave": 6.0,
    "replace-voters": 6.0,
    "nofailover": 4.0,
    "pause-cluster": 4.0,
    "low-space": 4.0,
}
_DEFAULT_FAULTS_PER_MINUTE = 12.0

PROFILES = (
    RaftConfig(),
    RaftConfig(heartbeat=50.0, minimum_election_timeout=250.0, maximum_election_timeout=500.0),
    RaftConfig(heartbeat=100.0, minimum_election_timeout=400.0, maximum_election_timeout=900.0),
    RaftConfig(heartbeat=100.0, minimum_election_timeout=200.0, maximum_election_timeout=450.0),
)
"""The library's default timeouts, and other short ones, with which a run has many elections."""

AGENT_TIMINGS = tuple(resolve.PROFILES.values())
LIBRARY_TIMINGS = tuple(
    RaftTimings(each.heartbeat, each.minimum_election_timeout, each.maximum_election_timeout) for each in PROFILES
)


def swarm_plan(
    seed: int, kinds: tuple[str, ...] = tuple(BASIC_KINDS), duration: Milliseconds = 20_000.0, frequency: float = 1.0
) -> FaultPlan:
    """Return the plan for a seed, with a random subset of `kinds`. `frequency` multiplies the rate of faults."""
    rng = SimulationRng(seed, 1)
    size = rng.choice((3, 3, 3, 3, 5, 5, 4, 2, 1))
    chosen = [kind for kind in kinds if rng.chance(0.5)] or list(kinds)
    faults: list[Fault] = []
    spares = SimulationRng(seed, 7).choice((1, 1, 2, 3)) if "join" in chosen else 0
    for kind in chosen:
        per_minute = _FAULTS_PER_MINUTE.get(kind, _DEFAULT_FAULTS_PER_MINUTE) * rng.choice((0.5, 1.0, 1.0, 3.0))
        mean = 60_000.0 / (per_minute * frequency)
        at = rng.uniform(0.0, 2 * mean)
        while at < duration:
            faults.append(_fault(kind, at, size, spares, rng))
            at += rng.uniform(0.0, 2 * mean)
    faults = sorted(_clustered(faults, SimulationRng(seed, 3)), key=lambda fault: fault.at)
    return FaultPlan(
        seed=seed,
        configs=_configs(size + spares, rng, SimulationRng(seed, 5), SimulationRng(seed, 9)),
        initial_members=size,
        snapshots=_snapshots(SimulationRng(seed, 6)),
        bootstrapped=rng.chance(0.7),
        stream=rng.chance(0.6),
        latency=rng.choice(((0.1, 1.0), (0.5, 5.0), (0.5, 30.0))),
        disk_latency=rng.choice(((0.1, 1.0), (0.5, 5.0), (1.0, 40.0))),
        clients=rng.choice((1, 4, 4, 8)),
        session_clients=SimulationRng(seed, 4).choice((0, 0, 1, 2, 4)),
        keys=rng.choice((1, 3, 8)),
        think_time=rng.choice((20.0, 100.0, 300.0)),
        retries=rng.chance(0.5),
        duration=duration,
        faults=tuple(faults),
    )


def _clustered(faults: list[Fault], rng: SimulationRng) -> list[Fault]:
    """Return the faults, in 40% of the seeds moved so that those of each two-second interval nearly coincide."""
    if rng.chance(0.6):
        return faults
    return [replace(fault, at=fault.at // 2000.0 * 2000.0 + rng.uniform(0.0, 250.0)) for fault in faults]


def election_plan(seed: int, duration: Milliseconds = 20_000.0) -> FaultPlan:
    """Return a plan with three candidates for a singleton, and with faults that remove no member permanently."""
    kinds = ("crash", "crash-all", "freeze", "pause", "drift", "partition", "one-way", "lossy", "transfer", "slow-disk")
    plan = swarm_plan(seed, kinds, duration)
    configs = tuple(
        replace(each, supported_versions=SUPPORTED_VERSIONS, automatic_version=ELECTION_VERSION)
        for each in plan.configs
    )
    return replace(plan, configs=configs, candidates=3)


def scripted_plan(seed: int, kind: str, duration: Milliseconds = 20_000.0) -> FaultPlan:
    """Return a plan with one scripted fault, plus random faults that neither kill a process nor break the quorum."""
    rng = SimulationRng(seed, 8)
    plan = swarm_plan(seed, ("pause", "transfer", "lossy", "slow-network", "break"), duration, frequency=0.5)
    size = rng.choice((3, 3, 5))
    node = rng.integer_below(size)
    script = Fault(kind, rng.uniform(500.0, 3000.0), rng.uniform(200.0, 4000.0), node, amount=rng.uniform(0.0, 2000.0))
    others = [fault for fault in plan.faults if fault.node < size and not any(other >= size for other in fault.others)]
    return replace(
        plan,
        configs=(plan.configs * 5)[:size],
        initial_members=size,
        bootstrapped=True,
        clients=max(1, plan.clients),
        faults=tuple(sorted([*others, script], key=lambda fault: fault.at)),
    )


def with_applications(plan: FaultPlan) -> FaultPlan:
    return replace(plan, applications=True)


def with_many_elections(plan: FaultPlan) -> FaultPlan:
    """Add frequent leadership transfers to the plan, and redeliver messages throughout the run.

    A higher term interrupts some of the elections, so that an old vote request can come from a log that is still up to
    date. A partition isolates some of the new leaders, which then receive only redelivered messages.
    """
    rng = SimulationRng(plan.seed, 12)
    faults = [fault for fault in plan.faults if fault.kind != "redeliver"]  # their ends would stop the redelivery
    faults.append(Fault("redeliver", 0.0, plan.duration, amount=rng.uniform(0.2, 0.8)))
    election_time = 2 * (plan.latency[1] + plan.disk_latency[1])
    timeout = max(config.maximum_election_timeout for config in plan.configs)
    at = 0.0
    while (at := at + rng.uniform(0.0, 600.0)) < plan.duration:
        target = rng.integer_below(plan.initial_members)
        faults.append(Fault("transfer", at, node=target))
        if rng.chance(0.4):
            at += rng.uniform(0.0, election_time)
            faults.append(Fault("observe-term", at, node=rng.integer_below(plan.initial_members), amount=2.0))
        elif rng.chance(0.3):
            partition = Fault("partition", at + rng.uniform(0.0, 200.0), rng.uniform(timeout, 2 * timeout), target)
            faults.append(partition)
            at = partition.at + partition.duration
    return replace(plan, stream=False, faults=tuple(sorted(faults, key=lambda fault: fault.at)))


def with_timings(config: RaftConfig, timings: RaftTimings) -> RaftConfig:
    return replace(
        config,
        heartbeat=timings.heartbeat,
        minimum_election_timeout=timings.minimum_election,
        maximum_election_timeout=timings.maximum_election,
    )


def with_agent_settings(plan: FaultPlan, timings: RaftTimings) -> FaultPlan:
    configs = tuple(with_timings(config, timings) for config in plan.configs)
    return replace(plan, configs=configs, resign_if_disk_full=False)


def plan_for_seed(seed: int, kinds: tuple[str, ...], duration: Milliseconds) -> FaultPlan:
    """Return a plan with random faults of `kinds`, or with one scripted scenario if all `kinds` are scripted."""
    if all(kind in SCRIPTED_KINDS for kind in kinds):
        kind = kinds[seed % len(kinds)]
        return election_plan(seed, duration) if kind == "programs" else scripted_plan(seed, kind, duration)
    rng = SimulationRng(seed, 10)
    plan = with_applications(swarm_plan(seed, kinds, duration))
    if rng.chance(0.5):
        plan = with_agent_settings(plan, rng.choice(AGENT_TIMINGS))
    plan = replace(plan, lost_members=rng.choice((0, 0, 1, 2)) if "crash" in kinds else 0)
    if set(MANY_ELECTIONS_KINDS) <= set(kinds) and rng.chance(MANY_ELECTIONS_SHARE):
        return with_many_elections(plan)
    return plan


def calm_plan(
    seed: int, size: int = 3, clients: int = 0, session_clients: int = 0, duration: Milliseconds = 60_000.0
) -> FaultPlan:
    """Return a plan without faults."""
    return FaultPlan(
        seed=seed,
        configs=(RaftConfig(lease_reads=True),) * size,
        initial_members=size,
        snapshots=SnapshotBounds(),
        bootstrapped=True,
        stream=True,
        latency=(0.1, 1.0),
        disk_latency=(0.5, 5.0),
        clients=clients,
        session_clients=session_clients,
        keys=3,
        think_time=100.0,
        retries=False,
        duration=duration,
        faults=(),
    )


def _snapshots(rng: SimulationRng) -> SnapshotBounds:
    """Return snapshot thresholds that are so low that most runs take snapshots."""
    return SnapshotBounds(
        after_bytes=rng.choice((300, 2000, 1 << 20)),
        after_entries=rng.choice((5, 20, 100)),
        chunk_bytes=rng.choice((50, 400, 1 << 16)),
    )


def _configs(size: int, rng: SimulationRng, more: SimulationRng, rest: SimulationRng) -> tuple[RaftConfig, ...]:
    inflight = rng.choice((1, 4, 64))
    max_bytes = rng.choice((1, 200, 1 << 18))
    profile = rng.choice(PROFILES)
    mixed = rng.chance(0.25)
    kept_entries = more.choice((0, 2, 30))
    tail_bytes = more.choice((0, 300, 1 << 20))
    max_chunk_bytes = more.choice((500, 2000, 1 << 16))
    max_inflight_bytes = more.choice((100, 1 << 16, 1 << 22))
    max_voters = more.choice((3, 5, 5, 7))
    upgrading = more.chance(0.3)
    replace_after = more.choice((700.0, 2500.0))
    replace_dead_after = rest.choice((None, None, 1000.0, 3000.0))
    lease_reads = rest.choice(((True,), (False,), (True, False)))
    return tuple(
        replace(
            rng.choice(PROFILES) if mixed else profile,
            max_inflight=inflight,
            max_append_bytes=max_bytes,
            entries_kept_behind_snapshot=kept_entries,
            cached_log_bytes=tail_bytes,
            max_chunk_bytes=max_chunk_bytes,
            max_inflight_bytes=max_inflight_bytes,
            max_voters=max_voters,
            replace_incarnation_after=replace_after,
            replace_dead_after=replace_dead_after,
            lease_reads=rest.choice(lease_reads),
            supported_versions=VersionRange(1, more.choice((1, 2, 2))) if upgrading else SUPPORTED_VERSIONS,
            automatic_version=2 if upgrading else 1,
        )
        for _ in range(size)
    )


def _fault(kind: str, at: Instant, members: int, spares: int, rng: SimulationRng) -> Fault:
    node = rng.integer_below(members + spares)
    others = tuple(number for number in range(members + spares) if number != node)
    other = (rng.choice(others),) if others else ()
    match kind:
        case "crash" | "wipe":
            down = rng.choice((10.0, 100.0, 300.0, 1000.0, 5000.0))
            return Fault(kind, at, rng.uniform(0.0, 2 * down), node, amount=float(rng.chance(0.5)))
        case "join":
            return Fault(kind, at, 0.0, members + rng.integer_below(spares))
        case "leave":
            return Fault(kind, at, rng.uniform(1000.0, 10_000.0), node, amount=float(rng.chance(0.5)))
        case "replace-voters":
            return Fault(kind, at, 0.0, node, tuple(rng.sample(others, rng.integer_below(len(others) + 1))))
        case "crash-all":
            return Fault(kind, at, rng.uniform(0.0, 1000.0), amount=float(rng.chance(0.5)))
        case "freeze":
            return Fault(kind, at, rng.choice((1000.0, 3000.0, 8000.0, 30_000.0)) * rng.uniform(0.3, 1.0), node)
        case "pause":
            return Fault(kind, at, rng.uniform(5.0, 700.0), node)
        case "drift":
            return Fault(kind, at, node=node, amount=rng.choice((0.96, 1.04, rng.uniform(0.96, 1.04))))
        case "partition":
            side = tuple(rng.sample(others, rng.integer_below(len(others) + 1)))
            return Fault(kind, at, _duration(rng), node, side, amount=float(rng.chance(0.5)))
        case "one-way" | "bridge":
            return Fault(kind, at, _duration(rng), node, other, amount=float(rng.chance(0.5)))
        case "flap":
            return Fault(kind, at, _duration(rng), node, other, amount=rng.uniform(30.0, 600.0))
        case "break":
            return Fault(kind, at, 0.0, node, other)
        case "refuse":
            from_here = tuple(rng.sample(others, rng.integer_below(len(others) + 1)))
            return Fault(kind, at, _duration(rng), node, from_here, amount=float(rng.chance(0.5)))
        case "lossy":
            return Fault(kind, at, _duration(rng), amount=rng.uniform(0.01, 0.3))
        case "redeliver":
            return Fault(kind, at, _duration(rng), amount=rng.uniform(0.1, 0.5))
        case "slow-network":
            return Fault(kind, at, _duration(rng), amount=rng.uniform(2.0, 60.0))
        case "slow-disk":
            return Fault(kind, at, _duration(rng), node, amount=rng.choice((5.0, 50.0, 400.0)))
        case "full-disk" | "slow-load" | "pause-cluster" | "low-space":
            return Fault(kind, at, _duration(rng), node)
        case "drain":
            return Fault(kind, at, _duration(rng), node, amount=float(rng.chance(0.5)))
        case "reconfigure":
            timings = rng.choice(rng.choice((AGENT_TIMINGS, LIBRARY_TIMINGS)))
            return Fault(kind, at, rng.uniform(0.0, 500.0), node, amount=float(rng.chance(0.3)), timings=timings)
        case "transfer":
            return Fault(kind, at, 0.0, node, amount=float(rng.chance(0.3)))
        case "observe-term":
            return Fault(kind, at, 0.0, node, amount=float(rng.choice((1, 1, 2, 50))))
        case _:
            return Fault(kind, at, 0.0, node)


def _duration(rng: SimulationRng) -> Milliseconds:
    return rng.choice((300.0, 1500.0, 6000.0)) * rng.uniform(0.2, 1.5)


def describe_fault(fault: Fault) -> str:
    """Format the fault as one line of a violation report."""
    node = "" if fault.kind in ("crash-all", "lossy", "redeliver", "slow-network") else f" n{fault.node}"
    others = "".join(f" n{other}" for other in fault.others)
    duration = f" for {fault.duration / 1000:.3f} s" if fault.duration else ""
    amount = f" ({fault.amount:g})" if fault.amount else ""
    timings = " to {:g}/{:g}/{:g} ms".format(*fault.timings) if fault.timings else ""
    return (
        f"at {fault.at / 1000:6.3f} s  {fault.kind}{node}{' |' + others if others else ''}{duration}{amount}{timings}"
    )
