"""Stand-ins for what the HTTP API holds: a node that commits at once or raises `error`, and the parts of an agent."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace
from types import SimpleNamespace
from typing import Any, ClassVar

from aiohttp import ClientResponse

from raftq_k8s.api.agent import Diagnostics, OperationRefused
from raftq_k8s.controllers.handover.transfer_target import PodHealth
from raftq_k8s.controllers.pods.outages import OutageHistory
from raftq_k8s.features.application.hooks import ApplicationReport, ApplicationState, ReportRejected
from raftq_k8s.features.application.program_claim import ProgramIdentity
from raftq_k8s.features.leader_services.definition import InvalidService
from raftq_k8s.kube.runtime import Manager, ReconcileMetrics
from raftq_k8s.node.config import RaftqOptions
from raftq_k8s.node.errors import KeyTooLong, WriteRejected
from raftq_k8s.node.histograms import Histogram, NodeHistograms
from raftq_k8s.node.status import Failover, MemberStatus, NodeStatus, RaftRole
from raftq_k8s.raft.membership import ConfigurationChange
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.types import ClusterId, Incarnation, Index, MemberId, Term
from raftq_k8s.state import commands
from raftq_k8s.state.commands import Command
from raftq_k8s.state.key_limit import find_new_long_key
from raftq_k8s.state.machine import StateMachine
from raftq_k8s.status.elections import ElectionStatus
from raftq_k8s.status.leases import HolderEnd, LeaseList, LeaseStatus
from raftq_k8s.status.routing import DirectRouteReport, Outage
from raftq_k8s.status.services import ServiceList, ServiceStatus
from raftq_k8s.util.certificate_expiry import CertificateExpiry

ME = MemberId("raftq-0")
OTHER = MemberId("raftq-1")


async def problem(response: ClientResponse, status: int) -> dict[str, object]:
    """Body of an error response, which must be valid problem details."""
    assert response.status == status
    assert response.content_type == "application/problem+json"
    body: dict[str, object] = await response.json(content_type=None)
    assert body["status"] == status
    assert {"type", "title", "detail"} <= body.keys()
    assert "Traceback" not in str(body)
    return body


class FakeRaftq:
    def __init__(self, limit_bytes: int = 64 << 20) -> None:
        self.document_differs: str | None = None
        self.state = StateMachine(limit_bytes)
        self.members = FakeMembers(self)
        self.failure: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.error: Exception | None = None
        self.bootstrap_record = None
        self.submitted: list[Command] = []
        self.reads: list[str] = []
        self.entries_without_command = 0
        """Entries behind the last command, as after an election."""
        self.next_applied_calls = 0
        self._waiters: list[asyncio.Future[None]] = []
        self._status = NodeStatus(
            member=ME,
            cluster=ClusterId("raftq-7f3c"),
            incarnation=Incarnation("5eed"),
            waiting_for=None,
            role=RaftRole.LEADER,
            term=Term(7),
            leader=ME,
            established=True,
            leader_http="10.0.0.1:7480",
            caught_up=True,
            leaderless_ms=0.0,
            quorum_left_ms=150.0,
            lease_left_ms=120.0,
            commit_index=Index(12),
            applied_index=Index(11),
            last_index=Index(13),
            voters=(ME, OTHER, MemberId("raftq-2")),
            learners=(),
            connected=(OTHER,),
            elections={"won": 2, "pre-vote-lost": 1},
            leader_changes=3,
            ignored_messages={"other-cluster": 4},
            proposals={"applied": 5, "rejected": 1},
            base_index=Index(3),
            snapshot_index=Index(9),
            slow_sync_ms=300.0,
            snapshot_bytes=4_000,
            snapshot_age_ms=60_000.0,
            log_bytes=500,
        )
        self.options = RaftqOptions(heartbeat=50.0, minimum_election_time=250.0)
        self.histograms = NodeHistograms()
        self.histograms.persist.observe(0.002)
        self.histograms.commit.observe(0.004)
        self.histograms.election.observe(0.25)

    def set_status(self, **changes: object) -> None:
        self._status = replace(self._status, **changes)
        self.wake()

    def status(self) -> NodeStatus:
        return self._status

    def leadership(self) -> LeadershipState:
        status = self._status
        role = "leader" if status.role == RaftRole.LEADER else "follower"
        return LeadershipState(role, status.term, status.leader, status.established)

    def failovers(self) -> tuple[Failover, ...]:
        return (Failover(1_700_000_000.5, OTHER, ME, Term(7), "connection-lost", 290.0),)

    async def transfer_leadership(
        self, target: MemberId | None, timeout_s: float, *, cause: str = "", closed_port: int | None = None
    ) -> MemberId:
        if self.error is not None:
            raise self.error
        self.set_status(role=RaftRole.FOLLOWER, leader=target or OTHER, term=Term(8), established=False)
        return target or OTHER

    async def next_leadership(self, seen: LeadershipState) -> LeadershipState:
        while self.leadership() == seen:
            await self._change()
        return self.leadership()

    async def next_applied(self, index: Index) -> Index:
        self.next_applied_calls += 1
        while self._applied_index <= index:
            await self._change()
        return self._applied_index

    @property
    def _applied_index(self) -> Index:
        return Index(self.state.document.applied_index + self.entries_without_command)

    async def _change(self) -> None:
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        await waiter

    def wake(self) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    def apply(self, command: Command) -> Any:
        result = self.state.apply(Index(self.state.document.applied_index + 1), commands.encode(command))
        self.wake()
        return result

    async def submit(
        self, command: Command, timeout_s: float, *, only_in: int | None = None, listed_prefixes: tuple[str, ...] = ()
    ) -> Any:
        if (key := find_new_long_key(commands.encode(command), self.state.document)) is not None:
            raise KeyTooLong(key)
        self.submitted.append(command)
        await asyncio.sleep(0)
        if self.error is not None:
            raise self.error
        result = self.apply(command)
        if isinstance(result, commands.ImpossibleWrite):
            raise WriteRejected(result)
        return result

    async def read(self, timeout_s: float) -> None:
        await self._read("linearizable")

    async def lease_read(self, timeout_s: float) -> None:
        await self._read("lease")

    async def _read(self, consistency: str) -> None:
        await asyncio.sleep(0)
        self.reads.append(consistency)
        if self.error is not None:
            raise self.error


class FakeMembers:
    def __init__(self, raftq: FakeRaftq) -> None:
        self._raftq = raftq
        self.changes: list[ConfigurationChange] = []
        self.stuck_ms = 0.0
        self.version = 1
        self.supported_version = 2

    def statuses(self) -> tuple[MemberStatus, ...]:
        return (
            _member(ME, "voter", connected=True),
            _member(OTHER, "voter", connected=True, match_index=Index(11), lag=2, rtt_ms=0.4, last_seen_ms=21.0),
            _member(
                *(MemberId("raftq-2"), "learner"), connected=False, match_index=Index(0), lag=13, last_seen_ms=9000.0
            ),
        )

    async def raise_version(self, version: int, timeout_s: float) -> bool:
        self.version = max(self.version, min(version, self.supported_version))
        return self.version >= version

    async def change(self, change: ConfigurationChange, timeout_s: float) -> None:
        if self._raftq.error is not None:
            raise self._raftq.error
        self.changes.append(change)


def _member(name: MemberId, kind: str, **known: Any) -> MemberStatus:
    fields = dict.fromkeys(("match_index", "lag", "rtt_ms", "last_seen_ms"), None) | known
    return MemberStatus(name=name, incarnation=Incarnation(f"of-{name}"), kind=kind, http_address=None, **fields)


class FakeOperations:
    def __init__(self) -> None:
        self.calls: list[object] = []
        self.error: OperationRefused | None = None

    def diagnose(self) -> Diagnostics:
        return Diagnostics("3.15", "Linux", {"profile": "steady"}, ("raftq-0 leads",))

    def drain(self) -> None:
        self._call("drain")

    def recover(self, old: ClusterId) -> ClusterId:
        self._call(("recover", old))
        return ClusterId("raftq-91ab")

    def join(self, new: ClusterId) -> None:
        self._call(("join", new))

    def _call(self, call: object) -> None:
        if self.error is not None:
            raise self.error
        self.calls.append(call)


class FakeApplicationController:
    def __init__(self) -> None:
        self.calls: list[object] = []
        self.programs = self
        self.admits_only_one = True
        self.asked: list[ProgramIdentity] = []
        self.error: ReportRejected | None = None
        self.promoted: Term | None = Term(7)
        self.hook_calls = {("exec", "done"): 3}
        self._state = ApplicationState(
            wanted="running",
            state="starting",
            term=Term(7),
            lease_left_ms=4000.0,
            renew_deadline_ms=2000.0,
            healthy=True,
            holder=ME,
            holder_term=Term(7),
        )

    def state(self) -> ApplicationState:
        return self._state

    async def answer(self, program: ProgramIdentity) -> ApplicationState:
        self.asked.append(program)
        return self._state

    def promoted_in(self) -> Term | None:
        return self.promoted

    async def report(self, report: ApplicationReport, program: ProgramIdentity) -> ApplicationState:
        self.asked.append(program)
        if self.error is not None:
            raise self.error
        self.calls.append(report)
        self._state = replace(self._state, state=report.state or self._state.state)
        return self._state

    @asynccontextmanager
    async def suspended(self) -> AsyncIterator[None]:
        self.calls.append("suspended")
        yield
        self.calls.append("resumed")


class FakeLabelController:
    def __init__(self) -> None:
        self.writes = {"written": 2, "conflict": 1}
        self.pending = True
        self.labelled = {ME: True, OTHER: False}
        self.labelled_leaders: int | None = 1
        self.lag = Histogram((0.1, 1.0))
        self.lag.observe(0.07)
        self.lag.observe(3.0)
        self.state = SimpleNamespace(pods={})


class FakePodReadiness:
    def __init__(self) -> None:
        self.has_lost_api = False
        self.pod: PodHealth | None = PodHealth(ready=True)
        self.endpoints: tuple[MemberId, ...] | None = (ME,)

    def health(self, name: MemberId) -> PodHealth | None:
        return self.pod

    def named_ports(self, name: MemberId) -> dict[str, int]:
        return {"web": 8080} if name == OTHER else {}

    def ready_leaders(self) -> tuple[MemberId, ...] | None:
        return self.endpoints

    def outage(self) -> Outage | None:
        return Outage(3.0, at_least=False) if self.endpoints == () else None

    def outage_history(self) -> OutageHistory:
        return OutageHistory(60.0, [(30.0, 20.0)])


class FakeKubeClient:
    def __init__(self) -> None:
        self.requests = {("GET", "200"): 7, ("PATCH", "none"): 1}
        self.last_success = 1_700_000_000.5


class FakeDiscovery:
    peer_counts: ClassVar = {"dns": 2, "kubernetes": 3}


class FakeRoutingRole:
    def __init__(self) -> None:
        self.is_holding = False
        self.confirmed_term: int | None = None

    async def confirm(self) -> int | None:
        return self.confirmed_term


class FakeDirectRoute:
    pending = True
    addresses = 1
    report = DirectRouteReport("raftq-leader-direct", 1)


class FakeLeaderServices:
    """`orders-leader` exists in two namespaces, `mail-leader` in one, where it leads nowhere."""

    def __init__(self) -> None:
        self.controllers = [
            FakeServiceController("mail-leader", "shop", leader=None, spares=()),
            FakeServiceController("orders-leader", "shop"),
            FakeServiceController("orders-leader", "staging", spares=()),
        ]
        self.problems: dict[str, str] = {}

    def list(self) -> ServiceList:
        return ServiceList(tuple(each.status() for each in self.controllers), self.problems)

    def changes(self) -> dict[tuple[str, str], int]:
        return {("shop/orders-leader", "first"): 1, ("shop/orders-leader", "process-gone"): 3}


class FakeServiceController:
    def __init__(
        self, name: str, namespace: str, leader: str | None = "orders-a", spares: tuple[str, ...] = ("orders-b",)
    ) -> None:
        self.name = name
        self.namespace = namespace
        self.hangs = False
        self._status = ServiceStatus(
            namespace=namespace,
            name=name,
            source=name.removesuffix("-leader"),
            leader=leader,
            works=leader is not None,
            node="worker-1" if leader else None,
            since="2026-12-20T06:12:40Z" if leader else None,
            reason="no pod worked before" if leader else None,
            spares=spares,
            follows=None,
            problem=None,
        )

    def status(self) -> ServiceStatus:
        return self._status

    async def move(self, pod: str | None) -> str:
        if self.hangs:
            await asyncio.Event().wait()
        spares = self._status.spares
        if not spares or pod not in (None, *spares):
            raise InvalidService(f"{pod or 'no other pod'} cannot take over; ready pods: {', '.join(spares) or 'none'}")
        self._status = replace(self._status, leader=pod or spares[0], spares=())
        return pod or spares[0]


class FakeLeases:
    """The holder of the second one has no pod."""

    def list(self) -> LeaseList:
        end = HolderEnd("released", "2026-12-21T09:00:00Z", "its holder orders-a_5 is dead")
        held = LeaseStatus("shop", "orders-operator", "orders-b_7", "2026-12-21T09:00:02Z", 2, 1, end, None)
        problem = "its holder 'worker-1_5' names no pod that is there"
        return LeaseList((held, LeaseStatus("mail", "mail-operator", "worker-1_5", None, 0, 0, None, problem)))

    def released(self) -> dict[str, int]:
        return {"shop/orders-operator": 2}

    def ran_out(self) -> dict[tuple[str, str], int]:
        return {("shop/orders-operator", "runs"): 1}


class FakeElections:
    """`jobs` runs in one pod, and another one waits. `backup` runs outside of Kubernetes."""

    runs: ClassVar = SimpleNamespace(starts={"shop/jobs": 2, "backup": 1}, failures={"shop/jobs": 1})

    def recently_failed(self) -> set[str]:
        return {"shop/jobs"}

    def list(self) -> tuple[ElectionStatus, ...]:
        return (
            ElectionStatus("shop", "jobs", "jobs-a", True, 7, "2026-12-21T09:00:00Z", ("jobs-b",), 10_000, None),
            ElectionStatus("shop", "mail", None, False, None, None, ("mail-a",), None, "no program runs"),
            ElectionStatus("", "backup", "host-a", True, 9, "2026-12-21T09:00:00Z", (), 10_000, None),
        )


def fake_operator(leader_services: FakeLeaderServices | None = None) -> SimpleNamespace:
    """What an agent has on Kubernetes."""
    manager = Manager()
    manager.metrics["members"] = ReconcileMetrics(count=5, errors=2, seconds=0.75)
    return SimpleNamespace(
        client=FakeKubeClient(),
        manager=manager,
        label=FakeLabelController(),
        readiness=FakePodReadiness(),
        routing_role=FakeRoutingRole(),
        replacement=SimpleNamespace(replaced=None),
        proxy=SimpleNamespace(is_lost=False),
        bridge=None,
        direct_route=FakeDirectRoute(),
        leader_services=leader_services,
        leases=FakeLeases(),
        tokens=None,
    )


class FakeTransport:
    def __init__(self) -> None:
        self.invalid_frames = {"undecodable": 6}
        self.certificate_expiry = CertificateExpiry(1.5e9, 1.4e9)


class FakeLoopMonitor:
    def __init__(self) -> None:
        self.stalls = 1
        self.stalled_s_ago = 12.5
        self.lag = Histogram((0.01, 0.5))
        self.lag.observe(0.0)
        self.lag.observe(2.5)
