"""One etcd member that holds the same keys."""

import asyncio
import json
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp

from benchmarks.shared.peers import etcd_bytes, etcd_leader, start_etcd
from benchmarks.state.workload import PATIENCE_S, ticket_pieces
from raftq_k8s.cli.demo.local_cluster import HOST, free_ports

_MAX_OPERATIONS = 128
"""etcd's default limit for one transaction."""


async def etcd_mib(keys: int) -> float:
    """Return the resident memory at rest."""
    async with etcd_with_tickets(keys) as http, http.get("/metrics") as response:
        resident = (await response.text()).partition("\nprocess_resident_memory_bytes ")[2].split()[0]
    return round(float(resident) / (1 << 20), 1)


@asynccontextmanager
async def etcd_with_tickets(keys: int) -> AsyncIterator[aiohttp.ClientSession]:
    """Store the keys, restart etcd to discard the garbage of the writes, and yield a client of its HTTP gateway."""
    port, peer_port = free_ports(2)
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-etcd-") as folder:
        async with _running(Path(folder), port, peer_port) as http:
            for piece in ticket_pieces(keys, _MAX_OPERATIONS):
                puts = [{"key": etcd_bytes(key), "value": etcd_bytes(json.dumps(each))} for key, each in piece.items()]
                async with http.post("/v3/kv/txn", json={"success": [{"requestPut": put} for put in puts]}) as response:
                    await response.read()
        async with _running(Path(folder), port, peer_port) as http:
            yield http


@asynccontextmanager
async def _running(folder: Path, port: int, peer_port: int) -> AsyncIterator[aiohttp.ClientSession]:
    process = start_etcd(folder, 0, port, peer_port, f"etcd-0=http://{HOST}:{peer_port}")
    try:
        await etcd_leader([port], PATIENCE_S)
        async with aiohttp.ClientSession(f"http://{HOST}:{port}", raise_for_status=True) as http:
            yield http
    finally:
        process.terminate()
        await asyncio.to_thread(process.wait)
