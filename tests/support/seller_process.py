"""Runs a ticket seller in any language as a process, with the variables of examples/tickets/README.md."""

import asyncio
import os
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass
from pathlib import Path

import aiohttp

from raftq_k8s.cli.demo.local_cluster import HOST, free_ports
from tests.support import processes, timeouts
from tests.support.waiting import until


@dataclass
class SellerProcess:
    process: asyncio.subprocess.Process
    port: int
    http: aiohttp.ClientSession
    """Sends requests whose URL is only a path to this seller."""

    @property
    def url(self) -> str:
        return f"http://{HOST}:{self.port}"

    async def readiness(self) -> int | None:
        """Return the status of `/ready`, or `None` if the seller does not listen yet."""
        assert self.process.returncode is None, f"the seller has exited with code {self.process.returncode}"
        with suppress(aiohttp.ClientConnectionError):
            async with self.http.get("/ready") as response:
                return response.status
        return None

    async def is_ready(self) -> bool:
        return await self.readiness() == 200

    async def response_until_closed(self, path: str) -> str:
        """Send a PUT request on a keep-alive connection, and return all that arrives until the seller closes it."""
        reader, writer = await asyncio.open_connection(HOST, self.port)
        with closing(writer):
            writer.write(f"PUT {path} HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 0\r\n\r\n".encode())
            received = asyncio.ensure_future(reader.read())
            await until(received.done, "the seller to close the connection")
            return received.result().decode()


@asynccontextmanager
async def running_seller(command: Sequence[str | Path], agent_url: str, token: str) -> AsyncIterator[SellerProcess]:
    """Start a seller whose token file has the text `token`, and wait until it is ready."""
    with tempfile.TemporaryDirectory() as folder:
        token_file = Path(folder, "token")
        await asyncio.to_thread(token_file.write_text, token)
        async with listening_seller(command, agent_url, token_file) as seller:
            await until(seller.is_ready, "status 200 from the seller's /ready", every_s=0.05)
            yield seller


@asynccontextmanager
async def listening_seller(
    command: Sequence[str | Path], agent_url: str, token_file: Path | None, ca_file: Path | None = None
) -> AsyncIterator[SellerProcess]:
    """Start a seller, wait until it listens, and kill it at the end. pytest shows its output if the test fails."""
    [port] = free_ports(1)
    variables = {"AGENT_URL": agent_url, "LISTEN_HOST": HOST, "LISTEN_PORT": str(port)}
    variables["TOKEN_FILE"] = str(token_file or "")
    variables["CA_FILE"] = str(ca_file or "")
    variables["GORACE"] = "halt_on_error=1 atexit_sleep_ms=0"  # a data race in the Go seller fails the test
    process = await processes.create_subprocess_exec(*command, env=os.environ | variables, stdin=subprocess.DEVNULL)
    try:
        timeout = aiohttp.ClientTimeout(timeouts.CONDITION_S)
        async with aiohttp.ClientSession(f"http://{HOST}:{port}", timeout=timeout) as http:
            seller = SellerProcess(process, port, http)
            await until(seller.readiness, "a response from the seller's /ready", every_s=0.05)
            yield seller
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()
