"""Compares an agent's restart with that of the latest release.

The two versions take turns on the same volume, so that both load the same bytes and meet the same noise.
"""

import tempfile
import time
from pathlib import Path

import msgspec

from benchmarks.shared.progress import say
from benchmarks.state.workload import PATIENCE_S, ticket_pieces
from benchmarks.state.writes import ComparedFigure
from raftq_k8s.cli.demo.local_cluster import LocalAgent, LocalCluster
from raftq_k8s.client import AgentStatus
from raftq_k8s.client.uploads import PIECE_KEYS
from raftq_k8s.node.offline_recovery import BackupHeader, start_from_backup
from raftq_k8s.raft.types import ClusterId, Index, MemberId, Term
from raftq_k8s.state.machine import StateMachine
from raftq_k8s.storage.sqlite import SqliteVolume
from tests.support.agents.agent_usage import cpu_s, peak_rss_mib
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.releases.released_main import RELEASE, run_by


async def compare_restarts(rounds: int, keys: int) -> dict[str, ComparedFigure]:
    """Measure a single agent whose snapshot holds all keys."""
    released: list[dict[str, float]] = []
    current: list[dict[str, float]] = []
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder:
        cluster = PatientCluster(Path(folder), 1, ())
        (agent,) = cluster.agents
        say(f"storing {keys:,} keys")
        _create_volume(agent, keys)
        turns = [(RELEASE, released), (None, current)]
        for number in range(rounds):
            for release, samples in turns:
                run_by(agent, release)
                samples.append(await _measure_start(cluster, keys))
                say(f"round {number + 1} of {rounds}, {release or 'current'}: {samples[-1]}")
            turns.reverse()
    return {
        name: ComparedFigure.from_rounds([one[name] for one in released], [one[name] for one in current])
        for name in current[0]
    }


def _create_volume(agent: LocalAgent, keys: int) -> None:
    """Write the volume as `raftq snapshot restore` does, which is much faster than filling a running agent."""
    state = StateMachine()
    for revision, piece in enumerate(ticket_pieces(keys, PIECE_KEYS), 1):
        state.document.restore_keys([(key, msgspec.json.encode(value), revision) for key, value in piece.items()])
    agent.data.mkdir()
    header = BackupHeader(ClusterId("original"), Index(keys), Term(1))
    start_from_backup(SqliteVolume(agent.data, MemberId(agent.name)), header, state, ClusterId("restored"))


async def _measure_start(cluster: LocalCluster, keys: int) -> dict[str, float]:
    """Start the agent, measure its process until it has loaded all keys and is ready, and kill it."""
    (agent,) = cluster.agents

    async def has_loaded() -> bool:
        if not await agent.ready():
            return False
        document = msgspec.json.decode((await agent.get("/v1/status")).body, type=AgentStatus).document
        return document is not None and document.key_count == keys

    began = time.monotonic()
    async with cluster:
        await cluster.until(has_loaded, "the agent to load its document", PATIENCE_S, every_s=0.3)
        return {
            "Processor time, s": cpu_s(agent),
            "Elapsed time, s": round(time.monotonic() - began, 1),
            "Peak memory, MiB": peak_rss_mib(agent),
        }
