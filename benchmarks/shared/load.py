"""Sends HTTP load to one server, with wrk if it is installed and otherwise with the load generator of `raftq bench`.

The load generator shares the CPUs with the server. wrk uses very little CPU time. The generator of `raftq bench` uses
more, so it measures lower rates for all the servers that are compared.
"""

import asyncio
import json
import shutil
import tempfile
from collections.abc import Sequence
from itertools import cycle
from pathlib import Path

import msgspec

from raftq_k8s.cli import bench
from raftq_k8s.cli.bench import BenchRequest, LoadFailed, Server

_SCRIPT = Path(__file__).with_name("load.lua")


class MeasuredLoad(msgspec.Struct):
    """Result of one load. Failed requests are part of the rate."""

    tool: str
    per_second: int
    p50_ms: float
    p99_ms: float
    failed: int


async def load(server: Server, requests: Sequence[BenchRequest], clients: int, seconds: float) -> MeasuredLoad:
    """Repeat the requests for some seconds. Raises `LoadFailed`."""
    if shutil.which("wrk"):
        return await _wrk(server, requests, clients, seconds)
    result = await bench.load(server, cycle(requests), clients, seconds)
    return MeasuredLoad("load loop", *msgspec.structs.astuple(result))


async def _wrk(server: Server, requests: Sequence[BenchRequest], clients: int, seconds: float) -> MeasuredLoad:
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as file:
        file.write(f"{server.authorization}\n" + "\n".join(line for request in requests for line in request) + "\n")
        file.flush()
        process = await asyncio.create_subprocess_exec(
            *("wrk", "-t1", f"-c{clients}", f"-d{max(1, round(seconds))}s", "--timeout", "10s", "-s", str(_SCRIPT)),
            *(f"http://{server.host}:{server.port}", "--", file.name),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        output, errors = await process.communicate()
    if process.returncode:
        raise LoadFailed(f"wrk: {(errors or output).decode().strip()}")
    found = json.loads(output.decode().strip().splitlines()[-1])
    return MeasuredLoad(
        tool="wrk",
        per_second=round(found["requests"] / (found["duration_us"] / 1e6)),
        p50_ms=round(found["p50_us"] / 1000, 2),
        p99_ms=round(found["p99_us"] / 1000, 2),
        failed=found["failed"],
    )
