"""Clients that write continuously, and an audit that checks whether the cluster kept their writes.

Every put is sent at most once, and by default has its own key. The audit compares the recorded results with the
replicated document. An acknowledged put is lost if its value is missing from the document. It was applied twice if its
key has a different revision than the acknowledged one, or if the response said that the key already existed.
"""

import asyncio
import json
from collections.abc import Sequence
from itertools import count
from typing import NamedTuple

from raftq_k8s.cli.demo.local_cluster import LocalAgent
from raftq_k8s.client.http import HttpResponse, NoResponse, RequestNotSent

_PUT_TIMEOUT_S = 8.0
"""Seconds to wait for the response to a put. The value exceeds the agent's own write timeout."""


class Ledger:
    """Sends puts to agents, and records each put and its result for a later audit.

    If several ledgers write to one cluster, they need different names so that their keys differ.
    """

    def __init__(self, name: str = "put", keys: int | None = None) -> None:
        """Create an empty record of puts. `name` is the prefix of every key that `put` writes.

        If `keys` is set, only that many different keys are used, so that an endless run does not fill the agents'
        storage. The ledger then records only the latest put for each key.
        """
        self._name = name
        self._keys = keys
        self._values = count(1)
        self.sent: dict[str, int] = {}
        self.acknowledged: dict[str, int] = {}
        """The revision of each acknowledged put, by key."""
        self.unknown = 0
        """Number of puts that may or may not have been applied. They got status 504 or no response."""
        self.rejected = 0
        self.already_present: set[str] = set()
        """Keys that already existed when their put was applied.

        Unless `keys` is set, each key is sent only once, so such a key proves that its put was applied twice.
        """

    async def put(self, agent: LocalAgent) -> bool:
        """Send the next put to `agent`, record the result, and return whether the put was acknowledged."""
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
    """Write keys continuously until cancelled.

    Start with the agent `agents[first]`, and try the next one after a failure.
    """
    turn = first
    while True:
        if await ledger.put(agents[turn % len(agents)]):
            await asyncio.sleep(pause_s)
        else:
            turn += 1
            await asyncio.sleep(0.01)


async def first_accepting_agent(agents: Sequence[LocalAgent], ledger: Ledger, timeout_s: float) -> LocalAgent | None:
    """Send puts to all agents until one of them acknowledges a put. Return that agent, or `None` on timeout."""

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
    """Find writes that were lost or applied twice. Compares the writes recorded in `ledger` with each agent's data.

    Every agent must already have applied the whole Raft log.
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
