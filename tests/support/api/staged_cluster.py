"""Stages the state of a cluster: real HTTP APIs on fake agents, and what Kubernetes would show of that state."""

import time
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace
from typing import NamedTuple

from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpApi
from raftq_k8s.cli.doctor.endpoints import ServiceEndpoints
from raftq_k8s.cli.doctor.installation.diagnosis import Diagnosis
from raftq_k8s.cli.doctor.installation.lost_agent import LostAgent, describe_lost_agent
from raftq_k8s.controllers.handover.transfer_target import PodHealth
from raftq_k8s.node.status import Failover, MemberStatus, RaftRole
from raftq_k8s.status.routing import DirectRouteReport, PortReport
from tests.support.api.fake_raftq import FakeRaftq, fake_operator
from tests.support.cli.cluster_views import routed

PODS = A, B, C = "raftq-0", "raftq-1", "raftq-2"
DIRECT = "raftq-leader-direct"
TERM = 7


class Stage(NamedTuple):
    """The true state of a Helm release with three pods. By default, it has `leaderPorts`, and `A` leads."""

    running: tuple[str, ...] = PODS
    leader: str | None = A
    labelled: tuple[str, ...] = (A,)
    """Without a leader, a labelled pod holds its label."""
    unready: tuple[str, ...] = ()
    direct: DirectRouteReport | None = DirectRouteReport(DIRECT, 1)
    publishes_unready: bool = True
    """Whether `raftq-leader` is the Service of `leaderPorts`, which also has the leader's own endpoint."""
    closed_port: int | None = None
    ports: PortReport = PortReport()
    blocked: str | None = None
    without_api: tuple[str, ...] = ()
    cut_off: str | None = None
    """A former leader that reaches neither its peers nor the Kubernetes API, and has not yet noticed the latter."""
    has_cluster: bool = True
    is_on_kubernetes: bool = True
    has_wrong_selector: bool = False
    """Whether a Service of the user selects no pod."""
    has_lost_post_renderer: bool = False
    """Whether an upgrade has deleted the leader Services, and is removing the agents."""
    proxy_drops_clients: bool = False
    proxy_without_leader: bool = False
    asked: str = B
    """The agent to which the user connects."""

    @property
    def endpoints(self) -> tuple[str, ...]:
        return tuple(pod for pod in self.labelled if pod not in self.unready)

    @property
    def targets(self) -> tuple[str, ...]:
        """The pods to which `raftq-leader` routes."""
        if not self.publishes_unready:
            return self.endpoints
        has_own_endpoint = self.leader is not None and self.leader in self.running and self.direct is not None
        return self.labelled or ((self.leader,) if has_own_endpoint else ())

    def services(self) -> list[ServiceEndpoints] | None:
        """Return what `raftq doctor` reads of the Services."""
        if not self.is_on_kubernetes:
            return None
        if self.has_lost_post_renderer:
            return []
        found = [routed("raftq-leader", *self.targets)]
        if self.has_wrong_selector:
            found.append(routed("web"))
        if self.direct is not None and not self.direct.service_deleted:
            pods = self.direct.other_pods or ((self.leader,) if self.leader else self.endpoints)
            direct = routed(DIRECT, *pods[: self.direct.endpoints])
            ports = {**direct.ports, **{f"port-{each}": each for each in self.direct.missing_ports}}
            found.append(direct._replace(is_direct=True, ports=ports))
        return found

    def diagnosis(self) -> Diagnosis | None:
        """Return what `raftq doctor` finds out about the pods."""
        if not self.is_on_kubernetes:
            return None
        findings = (describe_lost_agent(LostAgent("raftq", ())),) if self.has_lost_post_renderer else ()
        return Diagnosis(findings, has_agents=bool(self.running), is_down=set(self.running) <= set(self.unready))


@asynccontextmanager
async def staged(stage: Stage) -> AsyncIterator[Mapping[str, str]]:
    """Serve the HTTP API of each running agent, and yield their addresses."""
    addresses: dict[str, str] = {}
    async with AsyncExitStack() as stack:
        for name in stage.running:
            api = HttpApi(_node(stage, name, addresses), "127.0.0.1", 0, parts=_parts(stage, name))
            await api.start()
            stack.push_async_callback(api.close)
            addresses[name] = f"127.0.0.1:{api.port}"
        yield addresses


def _node(stage: Stage, name: str, addresses: Mapping[str, str]) -> FakeRaftq:
    is_cut_off = name == stage.cut_off
    reached = [name] if is_cut_off else [each for each in stage.running if each != stage.cut_off]
    leader = None if is_cut_off else stage.leader
    voters = PODS if stage.has_cluster else ()
    node = FakeRaftq()
    node.set_status(
        member=name,
        cluster="raftq-7f3c" if stage.has_cluster else None,
        waiting_for=None if stage.has_cluster else "waiting for a member that has the data",
        role=RaftRole.LEADER if name == leader else RaftRole.FOLLOWER,
        term=TERM - is_cut_off if stage.has_cluster else 0,
        leader=leader,
        leaderless_ms=0.0 if leader else 90_000.0,
        voters=voters,
        connected=tuple(each for each in voters if each in reached and each != name),
        slow_sync_ms=0.0,
    )

    def member(each: str) -> MemberStatus:
        address = addresses[each] if each in reached else None
        return MemberStatus(each, "5eed", "voter", each in reached, None, None, None, None, address)

    node.members.statuses = lambda: tuple(map(member, voters))
    node.failovers = lambda: (Failover(time.time() - 600, C, leader, TERM, "transfer", 5.0),) if leader else ()
    return node


def _parts(stage: Stage, name: str) -> AgentParts:
    leads = name == stage.leader
    handover = SimpleNamespace(
        closed_port=stage.closed_port if leads else None,
        blocked=stage.blocked if leads else None,
        follows_readiness=True,
        port_report=lambda: stage.ports if leads else None,
    )
    if not stage.is_on_kubernetes:
        return AgentParts(handover=handover)
    has_api = name not in stage.without_api
    seen = stage._replace(leader=None, labelled=(name,)) if name == stage.cut_off else stage
    operator = fake_operator()
    operator.client.last_success = time.time() if has_api else 0.0
    operator.readiness.has_lost_api = not has_api
    operator.readiness.endpoints = seen.endpoints if has_api else None
    operator.readiness.health = lambda pod: PodHealth(pod not in seen.unready) if has_api else None
    operator.proxy.is_lost = leads and stage.proxy_without_leader
    operator.label.pending = False
    operator.label.labelled = {pod: pod in seen.labelled for pod in PODS}
    operator.label.labelled_leaders = len(seen.labelled)
    operator.routing_role.is_holding = seen.leader is None and name in seen.labelled
    operator.routing_role.confirmed_term = (
        TERM if operator.routing_role.is_holding and has_api and name != stage.cut_off else None
    )
    report = stage.direct if leads else None
    route = SimpleNamespace(pending=False, report=report, addresses=report and report.endpoints)
    operator.direct_route = stage.direct and route
    return AgentParts(operator=operator, handover=handover)
