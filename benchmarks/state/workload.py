"""The keys that the benchmarks store, and the agents that store them."""

import asyncio
import secrets
import tempfile
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager
from itertools import count, islice
from pathlib import Path

import msgspec

from raftq_k8s.cli.demo.local_cluster import LocalAgent, LocalCluster
from raftq_k8s.state.document import MAX_DOCUMENT_BYTES
from raftq_k8s.state.json_text import BRACES, size_after_change
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.releases.released_main import run_by

PATIENCE_S = 600.0
NARROW_PREFIX = "order/ord-0000012"
"""A prefix that ten keys have."""


def ticket_keys() -> Iterator[tuple[str, object]]:
    """Yield two keys for each sold ticket. Each needs about 30 bytes with its value."""
    for number in count(1):
        yield f"order/ord-{number:08}", number
        yield f"ticket/{number}", f"ord-{number:08}"


def fitting(items: Iterable[tuple[str, object]], limit_bytes: int = MAX_DOCUMENT_BYTES) -> Iterator[tuple[str, object]]:
    """Yield as many of the items as a JSON object of `limit_bytes` can hold."""
    size_bytes = BRACES
    for key, value in items:
        size_bytes = size_after_change(size_bytes, key, None, msgspec.json.encode(value))
        if size_bytes > limit_bytes:
            return
        yield key, value


def ticket_pieces(keys: int, keys_per_piece: int) -> Iterator[dict[str, object]]:
    items = islice(ticket_keys(), keys)
    while piece := dict(islice(items, keys_per_piece)):
        yield piece


@asynccontextmanager
async def agents_of(
    release: str | None, members: int, *, timed: bool, has_secret: bool = False, arguments: Sequence[str] = ()
) -> AsyncIterator[LocalCluster]:
    """Start agents with the default settings and `arguments`. `release` is a commit, or `None` for the current code."""
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder:
        secret = _secret_arguments(folder) if has_secret else ()
        cluster = PatientCluster(Path(folder), members, (*secret, *arguments))
        for agent in cluster.agents:
            run_by(agent, release)
            if timed:
                agent.entry_point = ["benchmarks.state.timed_agent", str(_stalls_file(agent))]
        async with cluster:
            await cluster.all_ready()
            yield cluster


async def take_longest_stall_ms(cluster: LocalCluster) -> int:
    """Return the longest stall of any timed agent since the previous call."""
    await asyncio.sleep(0.1)  # an agent records a stall after it has responded
    stalls: list[int] = []
    for file in map(_stalls_file, cluster.agents):
        stalls += map(int, file.read_text().split())
        file.write_text("")
    return max(stalls, default=0)


def _secret_arguments(folder: str) -> tuple[str, ...]:
    secret = Path(folder, "secret")
    secret.write_text(secrets.token_hex())
    return "--peer-secret-file", str(secret)


def _stalls_file(agent: LocalAgent) -> Path:
    return agent.log.with_suffix(".stalls")
