"""Clients that write continuously, and an audit that checks whether the cluster kept their writes.

Every put has its own key and is sent at most once, so the document can be compared with the ledger. A put that was
acknowledged with revision r must be in the document with its value and with revision r. A put that was applied twice
either has a later revision, or found that its key already existed.
"""

import asyncio
import json
from collections.abc import Sequence
from itertools import count
from typing import NamedTuple

from raftq_k8s.cli.local_cluster import LocalAgent
from raftq_k8s.client.http import HttpResponse, NoResponse, RequestNotSent

_PUT_TIMEOUT_S = 8.0
"""Timeout of a put. It is longer than an agent waits before it reports that the outcome is unknown."""


class Ledger:
    """A record of the puts that were sent and their results. Ledgers that share a cluster need different names."""

    def __init__(self, name: str = "put", keys: int | None = None) -> None:
        """Create an empty ledger whose keys start with `name`.

        If `keys` is set, the ledger cycles through that many keys, so that an endless run does not fill the agents'
        storage. It then records only the latest put for each key.
        """
        self._name = name
        self._keys = keys
        self._values = count(1)
        self.sent: dict[str, int] = {}
        """The value sent for each key."""
        self.acknowledged: dict[str, int] = {}
        """The revision of each acknowledged put, by key."""
        self.unknown = 0
        """Number of puts that got no response or status 504, and so may or may not have been applied."""
        self.rejected = 0
        self.already_present: set[str] = set()
        """Keys that already existed when their only put was applied, which means that it was applied twice."""

    async def put(self, agent: LocalAgent) -> bool:
        """Send one put with a new key. Returns whether it was acknowledged."""
        value = next(self._values)
        key = f"{self._name}-{value if self._keys is None else value % self._keys:07d}"
        self.sent[key] = value
        try:
            response = await agent.request("PUT", f"/v1/data/{key}", str(value).encode(), timeout_s=_PUT_TIMEOUT_S)
        except RequestNotSent:
            self.rejected += 1
            return False
        except NoResponse:
            self.unknown += 1
            return False
        except asyncio.CancelledError:
            self.unknown += 1
            raise
        if response.status in (200, 201, 204):
            self.acknowledged[key] = revision_of(response)
            if response.status != 201:
                self.already_present.add(key)
            return True
        if response.status == 504:
            self.unknown += 1
        else:
            self.rejected += 1
        return False


def revision_of(response: HttpResponse) -> int:
    return int(response.headers["etag"].strip('"'))


async def write_continuously(agents: Sequence[LocalAgent], ledger: Ledger, first: int, pause_s: float) -> None:
    """Send puts until cancelled, starting with `agents[first]`. Switch to the next agent whenever a put fails."""
    turn = first
    while True:
        if await ledger.put(agents[turn % len(agents)]):
            await asyncio.sleep(pause_s)
        else:
            turn += 1
            await asyncio.sleep(0.01)


async def first_accepting_agent(agents: Sequence[LocalAgent], ledger: Ledger, timeout_s: float) -> LocalAgent | None:
    """Send new puts to all agents, and return the first agent that acknowledges one, or `None` on timeout."""

    async def put_until_accepted(agent: LocalAgent) -> LocalAgent:
        while True:
            if await ledger.put(agent):
                return agent
            await asyncio.sleep(0.005)

    tasks = [asyncio.create_task(put_until_accepted(agent)) for agent in agents]
    try:
        done, _ = await asyncio.wait(tasks, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        return done.pop().result() if done else None
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class AuditResult(NamedTuple):
    lost: set[str]
    duplicates: set[str]


async def audit(agents: Sequence[LocalAgent], ledger: Ledger) -> AuditResult:
    """Find lost and duplicate puts by comparing the ledger with each agent's copy of the document.

    Every agent must already have applied the whole log.
    """
    result = AuditResult(lost=set(), duplicates=set(ledger.already_present))
    for agent in agents:
        response = await agent.request("GET", "/v1/data?prefix=&consistency=local", timeout_s=10.0)
        found = json.loads(response.body)["keys"]
        for key, revision in ledger.acknowledged.items():
            if key not in found or found[key]["value"] != ledger.sent[key]:
                result.lost.add(key)
            elif found[key]["revision"] != revision:
                result.duplicates.add(key)
    return result
