"""Bootstrap of real nodes, connected by sockets, with a bootstrap record in a fake Kubernetes API."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from raftq_k8s import Raftq, RaftqOptions
from raftq_k8s.controllers.bootstrap.controller import BootstrapController, BootstrapTimings
from raftq_k8s.controllers.bootstrap.replacement import ReplacementWatch
from raftq_k8s.controllers.pods.readiness import PodReadiness
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.raft.bootstrap import TERM_MARGIN, BootstrapRule
from raftq_k8s.raft.types import ClusterId, MemberId
from raftq_k8s.storage.volume import MemoryVolume
from raftq_k8s.transport.websocket import WebsocketTransport
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.operators import context_of_fakes

NAMES = tuple(MemberId(f"raftq-{ordinal}") for ordinal in range(3))
RULE = BootstrapRule(NAMES, NAMES[0], external_record=True)
CONFIG_MAP = "raftq-bootstrap"
TIMEOUT_S = 60.0


class Nodes:
    """Nodes that forget everything when they stop, as if their volumes were lost."""

    def __init__(self, api: FakeKubeApi) -> None:
        self._api = api
        self.new_cluster_if_empty = False
        self.running: dict[MemberId, Raftq] = {}
        self._transports: dict[MemberId, WebsocketTransport] = {}
        self._controllers: list[tuple[KubeClient, asyncio.Task[None]]] = []

    async def start(self, *names: MemberId) -> None:
        for name in names:
            transport = self._transports[name] = WebsocketTransport(name, "127.0.0.1", 0)
            node = self.running[name] = Raftq(
                RaftqOptions(heartbeat=50, minimum_election_time=200, maximum_election_time=400),
                volume=MemoryVolume(name),
                transport=transport,
                bootstrap_rule=RULE,
            )
            await node.dispatch("serviceStarted", {"node": {"id": name, "time": 1}})
            for other in self.running:
                self._transports[other].peer_discovered(name, "127.0.0.1", transport.port)
                transport.peer_discovered(other, "127.0.0.1", self._transports[other].port)
            client = KubeClient(KubeClientConfig(self._api.url, "test"))
            labelled = SimpleNamespace(metadata=SimpleNamespace(role="leader"))
            context = context_of_fakes(
                client,
                node,
                {PodReadiness: SimpleNamespace(pod=Mock(return_value=labelled))},
                {"leaderless_ms": 4000.0, "recovered": None, "new_cluster_if_empty": self.new_cluster_if_empty},
                join_recovered=lambda cluster: None,
                replacement=ReplacementWatch(node),
            )
            controller = BootstrapController(context, timings=BootstrapTimings(poll=0.01, upkeep=0.01, lookup=0.05))
            self._controllers.append((client, asyncio.create_task(controller.run())))

    async def stop(self) -> None:
        for client, task in self._controllers:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
            await client.close()
        self._controllers.clear()
        for node in self.running.values():
            await node.destroy()
        self.running.clear()

    def has_leader(self) -> bool:
        return any(node.leadership().established for node in self.running.values())

    def clusters(self) -> set[ClusterId | None]:
        return {node.status().cluster for node in self.running.values()}

    def all_report(self, text: str) -> bool:
        return all(text in (node.status().waiting_for or "") for node in self.running.values())


@pytest.fixture
async def api() -> AsyncIterator[FakeKubeApi]:
    async with FakeKubeApi() as fake:
        fake.create_config_map(CONFIG_MAP)
        yield fake


@pytest.fixture
async def nodes(api: FakeKubeApi) -> AsyncIterator[Nodes]:
    nodes = Nodes(api)
    yield nodes
    await nodes.stop()


def data(api: FakeKubeApi) -> dict[str, str]:
    found: dict[str, str] = api.config_maps[CONFIG_MAP].get("data", {})
    return found


async def test_51_members_bootstrap_one_cluster_once_all_are_present(api: FakeKubeApi, nodes: Nodes) -> None:
    await nodes.start(NAMES[0], NAMES[1])
    await api.until(lambda: "raftq-2" in (nodes.running[NAMES[0]].status().waiting_for or ""), TIMEOUT_S)
    assert data(api) == {}
    await nodes.start(NAMES[2])
    await api.until(lambda: nodes.has_leader() and None not in nodes.clusters(), TIMEOUT_S)
    assert nodes.clusters() == {data(api)["cluster"]}


async def test_after_the_loss_of_all_volumes_a_person_decides_and_terms_continue(
    api: FakeKubeApi, nodes: Nodes
) -> None:
    await nodes.start(*NAMES)
    await api.until(lambda: nodes.has_leader() and None not in nodes.clusters(), TIMEOUT_S)
    await nodes.stop()
    lost = data(api)["cluster"]
    data(api)["term"] = "500"

    api.scale(len(NAMES))
    await nodes.start(*NAMES)
    first = nodes.running[NAMES[0]]
    await api.until(lambda: nodes.all_report(lost) and '{"cluster":null}' in first.status().waiting_for, TIMEOUT_S)
    assert nodes.clusters() == {None}

    del data(api)["cluster"]
    api.config_maps[CONFIG_MAP]["metadata"]["resourceVersion"] = "9999"
    await api.until(lambda: nodes.has_leader() and None not in nodes.clusters(), TIMEOUT_S)
    assert nodes.clusters() == {data(api)["cluster"]}
    assert lost not in nodes.clusters()
    assert max(node.status().term for node in nodes.running.values()) > 500


async def test_setting_replaces_a_lost_cluster_once_the_last_pod_shows_an_empty_volume(
    api: FakeKubeApi, nodes: Nodes
) -> None:
    nodes.new_cluster_if_empty = True
    api.scale(4)
    await nodes.start(*NAMES)
    await api.until(lambda: data(api).get("members") == ",".join(NAMES), TIMEOUT_S)
    await nodes.stop()
    lost, term = data(api)["cluster"], int(data(api)["term"])
    assert api.events == {}

    api.refuse = lambda request: 403 if "statefulsets" in request.path else None
    await nodes.start(*NAMES)
    first = nodes.running[NAMES[0]]
    await api.until(lambda: "Kubernetes API" in (first.status().waiting_for or ""), TIMEOUT_S)
    api.refuse = lambda request: None
    await api.until(lambda: "raftq-3" in (first.status().waiting_for or ""), TIMEOUT_S)
    assert (nodes.clusters(), data(api)["cluster"]) == ({None}, lost)

    await nodes.start(MemberId("raftq-3"))
    await api.until(lambda: nodes.has_leader() and None not in nodes.clusters() and api.events, TIMEOUT_S)
    assert nodes.clusters() == {data(api)["cluster"]} != {lost}
    assert first.status().term >= term + TERM_MARGIN
    assert [(each["type"], each["reason"]) for each in api.events.values()] == [("Warning", "ClusterReplaced")]
