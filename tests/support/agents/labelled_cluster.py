"""Real agents with a fake Kubernetes API."""

import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from raftq_k8s.cli.demo.local_cluster import LocalCluster
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.kube.fake_kube_api import FakeKubeApi


@asynccontextmanager
async def labelled_cluster(folder: Path, *arguments: str) -> AsyncIterator[tuple[LocalCluster, FakeKubeApi]]:
    """Three agents that label their pods."""
    async with FakeKubeApi() as kube:
        cluster = PatientCluster(folder, arguments=("--profile", "fast", *arguments))
        create_pods(kube, cluster)
        async with cluster:
            yield cluster, kube


def create_pods(kube: FakeKubeApi, cluster: LocalCluster) -> None:
    """One for each agent, which labels it. To be called before they start."""
    kube.create_config_map("raftq-bootstrap")
    for number, agent in enumerate(cluster.agents, 1):
        uid = kube.create(agent.name)["uid"]
        agent.command_prefix = [sys.executable, str(Path(__file__).parent / "labelled_agent.py"), kube.url]
        agent.arguments += ["--kubernetes", "on", "--pod-uid", uid, "--pod-selector", "app=raftq"]
        agent.arguments += ["--node-name", f"worker-{number}", "--endpoint-settle-ms", "0", "--quorum-wait-ms", "0"]
