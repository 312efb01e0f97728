"""Checks that a follower which wrongly concludes that the leader has crashed causes no Raft election."""

import asyncio
import contextlib
import json
import sys
import tempfile
from pathlib import Path

import msgspec

from benchmarks.shared.agents import current_term
from raftq_k8s.cli.demo.local_cluster import HOST, ClusterFailed, LocalAgent, LocalCluster, free_ports

_MAX_RESTARTS = 30


class FalseEvidence(msgspec.Struct):
    rounds: int
    noticed: int
    """Rounds in which the follower heard the leader again after evidence of its crash."""
    elections: int


class _Firewall:
    """A TCP proxy that can close all of its connections and refuse new ones."""

    def __init__(self, target: int) -> None:
        self.port = free_ports(1)[0]
        self._target = target
        self._server: asyncio.Server | None = None
        self._writers: set[asyncio.StreamWriter] = set()

    @property
    def has_connections(self) -> bool:
        return bool(self._writers)

    async def accept(self) -> None:
        self._server = await asyncio.start_server(self._forward, HOST, self.port)

    def refuse(self) -> None:
        if self._server is not None:
            self._server.close()
        for writer in self._writers:
            writer.transport.abort()

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            far_reader, far_writer = await asyncio.open_connection(HOST, self._target)
        except ConnectionRefusedError:  # the leader has not started yet, or has stopped
            writer.close()
            return
        self._writers |= {writer, far_writer}
        await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                writer.write(data)
        self._writers.discard(writer)
        writer.close()


async def _connect_through(firewall: _Firewall, follower: LocalAgent, cluster: LocalCluster) -> None:
    """Restart the follower until it dials before the leader does. The leader's own connection bypasses the proxy."""
    for _ in range(_MAX_RESTARTS):
        await follower.kill()
        follower.start()
        await cluster.all_ready()
        await asyncio.sleep(0.5)  # until the follower knows the leader's address, and may vote again
        if firewall.has_connections:
            return
    raise ClusterFailed(f"the follower did not connect through the proxy in {_MAX_RESTARTS} starts")


async def measure_false_evidence(rounds: int) -> FalseEvidence:
    """Count the Raft elections after one of two followers wrongly concludes that the leader has crashed.

    That follower reaches the leader through a proxy that closes its connections and refuses new ones. The follower is
    restarted before each round, because it does not trust such evidence twice. Goal: no election.
    """
    noticed = 0
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder:
        cluster = LocalCluster(Path(folder), arguments=("--profile", "fast", "--log-level", "warning"))
        follower, _, leader = cluster.agents
        firewall = _Firewall(leader.raft_port)
        await firewall.accept()
        follower.arguments[1] = follower.arguments[1].replace(f":{leader.raft_port}", f":{firewall.port}")
        async with cluster:
            await cluster.all_ready()
            while (current := await cluster.leader()) is not leader:
                await current.request("POST", "/v1/transfer", json.dumps({"to": leader.name}).encode())
            term = await current_term(leader)
            for number in range(1, rounds + 1):
                await _connect_through(firewall, follower, cluster)
                firewall.refuse()
                await asyncio.sleep(1.0)  # longer than the maximum election timeout
                status = await follower.status()
                noticed += status is not None and "false-crash-evidence" in status.ignored_messages
                print(f"\rfalse-evidence: {number}/{rounds} ", end="", file=sys.stderr, flush=True)
                await firewall.accept()
            print(file=sys.stderr)
            return FalseEvidence(rounds=rounds, noticed=noticed, elections=await current_term(leader) - term)
