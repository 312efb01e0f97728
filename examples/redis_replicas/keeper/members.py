"""Asks the agent in this pod who leads, and the other keepers for their reports."""

import asyncio
import errno
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import aiohttp
import msgspec
from yarl import URL

from raftq_k8s.client import Client, ClientError, TokenUnreadable

from .rules import Cluster, Report

KEEPER_PORT = 6381
REQUEST_TIMEOUT_S = 2.0
_QUICK_ANSWER_S = 0.03


class Agent:
    def __init__(self, url: str, token_file: Path, http: aiohttp.ClientSession) -> None:
        self.client = Client(url, token=token_file, timeout_s=REQUEST_TIMEOUT_S)
        self._url = url
        self._token_file = token_file
        self._http = http

    async def read_cluster(self, me: str) -> tuple[Cluster, dict[str, str]]:
        """Return the agent's view, and the hosts of the connected members by name."""
        # `Client.members` lacks the term and the pods' addresses, which DNS learns only later.
        headers = {"Authorization": f"Bearer {self._read_token()}"}
        async with self._http.get(f"{self._url}/v1/members", headers=headers, raise_for_status=True) as response:
            view = await response.json()
        hosts = {
            member["name"]: member["pod_ip"] or member["http_address"].rpartition(":")[0]
            for member in view["members"]
            if member["name"] != me and member["connected"] and member["http_address"]
        }
        failovers = await self.client.failover_history() if view["leader"] == me else ()
        was_transferred = any(each.term == view["term"] and each.reason == "transfer" for each in failovers)
        members = frozenset(member["name"] for member in view["members"])
        return Cluster(view["term"], view["leader"], members, frozenset(hosts), was_transferred), hosts

    def _read_token(self) -> str:
        """Return the file's first line that is not empty. Raises `OSError` or `TokenUnreadable` until there is one."""
        lines = self._token_file.read_text("utf-8-sig").strip().splitlines()
        if not lines:
            raise TokenUnreadable(f"{self._token_file} is empty; it must contain the API token")
        return lines[0].strip()

    async def watch(self, changed: asyncio.Event) -> None:
        """Set `changed` whenever the leader changes."""
        while True:
            with suppress(ClientError):
                async for _ in self.client.watch_leader(reconnect_timeout_s=1):
                    changed.set()
            await asyncio.sleep(0.2)


class Reports:
    """Collects reports in the background, so that a silent keeper delays no decision."""

    def __init__(self, http: aiohttp.ClientSession) -> None:
        self._http = http
        self._latest: dict[str, Report] = {}
        self._requests: dict[str, asyncio.Task[None]] = {}

    async def collect(self, hosts: Mapping[str, str]) -> dict[str, Report]:
        """Return the latest reports of these members, and forget those of all others."""
        for name in self._requests.keys() - hosts.keys():
            self._requests.pop(name).cancel()
            self._latest.pop(name, None)
        idle = [name for name in hosts if name not in self._requests or self._requests[name].done()]
        if started := {name: asyncio.create_task(self._request(name, hosts[name])) for name in idle}:
            self._requests |= started
            await asyncio.wait(started.values(), timeout=_QUICK_ANSWER_S)
        return {name: report for name, report in self._latest.items() if report.name == name}  # addresses are reused

    async def _request(self, name: str, host: str) -> None:
        url = URL.build(scheme="http", host=host, port=KEEPER_PORT, path="/report")
        try:
            async with self._http.get(url, allow_redirects=False) as response:
                self._latest[name] = msgspec.json.decode(await response.read(), type=Report)
        except (aiohttp.ClientError, TimeoutError, msgspec.DecodeError) as error:
            self._latest.pop(name, None)
            if isinstance(error, OSError) and error.errno == errno.ECONNREFUSED:
                self._latest[name] = Report(name)
