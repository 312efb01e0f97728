"""A VictoriaMetrics on the loopback address, which answers queries about recorded series."""

import subprocess
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from aiohttp import ClientConnectionError, ClientSession

from raftq_k8s.cli.demo.local_cluster import HOST, free_ports
from tests.support import processes
from tests.support.deploy.target_labels import expanded
from tests.support.waiting import until


class VictoriaMetrics:
    def __init__(self, http: ClientSession) -> None:
        self._http = http
        self._start = int(time.time()) // 3600 * 3600 - 7200

    async def is_up(self) -> bool:
        with suppress(ClientConnectionError):
            async with self._http.get("/health") as response:
                return response.ok
        return False

    async def record(self, series: Mapping[str, str]) -> None:
        """Store series in promtool's notation, without their staleness markers, and wait until queries find them."""
        lines = [
            f"{name} {value} {(self._start + 15 * step) * 1000}\n"
            for name, notation in series.items()
            for step, value in enumerate(expanded(notation))
            if value not in ("_", "stale")
        ]
        async with self._http.post("/api/v1/import/prometheus", data="".join(lines)) as response:
            response.raise_for_status()

        async def has_all_samples() -> bool:
            await self._http.get("/internal/force_flush")
            found = await self.query('sum(count_over_time({__name__!=""}[1h]) keep_metric_names)', 3000)
            return found.get("") == len(lines)

        await until(has_all_samples, "VictoriaMetrics to store the series")

    async def query(self, query: str, at_s: int) -> dict[str, float]:
        """Return the values by their labels, such as `pod="a"`. An error of the query fails the test."""
        form = {"query": query, "time": str(self._start + at_s), "nocache": "1"}
        async with self._http.post("/api/v1/query", data=form) as response:
            assert response.ok, await response.text()
            result = (await response.json())["data"]["result"]
        return {_labels(each["metric"]): float(each["value"][1]) for each in result}


def _labels(metric: Mapping[str, str]) -> str:
    return ",".join(f'{label}="{value}"' for label, value in sorted(metric.items()))


@asynccontextmanager
async def victoria_metrics(folder: Path) -> AsyncIterator[VictoriaMetrics]:
    address = f"{HOST}:{free_ports(1)[0]}"
    command = ["victoria-metrics", f"-httpListenAddr={address}", f"-storageDataPath={folder / 'victoria'}"]
    process = processes.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        async with ClientSession(f"http://{address}") as http:
            server = VictoriaMetrics(http)
            await until(server.is_up, "VictoriaMetrics to start")
            yield server
    finally:
        process.kill()
        process.wait()
