"""Clients of `examples/tickets`, and the check that no ticket was lost or sold twice."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp

from tests.support import timeouts
from tests.support.paths import REPOSITORY

EXAMPLE = REPOSITORY / "examples" / "tickets"
_CLIENTS = 16
_RETRY_S = 0.05
_order_numbers = count()


_WEAKENED_STATE = """
def State(client, create=State):
    get, transact = client.get, client.transact
    client.get = lambda key, **_: get(key)  # a local read would rely on the conditions
    client.transact = lambda operations, conditions, term: transact(operations, {guards})
    return create(client)
"""


def server_source(*, term: bool = True, conditions: bool = True) -> str:
    """Return the example's code. For a control, its transactions leave out one of the guards, or both."""
    source = (EXAMPLE / "server.py").read_text()
    if term and conditions:
        return source
    guards = ", ".join(guard for is_kept, guard in ((conditions, "conditions"), (term, "term=term")) if is_kept)
    definitions, main, start = source.partition("if __name__")
    return definitions + _WEAKENED_STATE.format(guards=guards) + main + start


def replace_once(files: Sequence[Path], replacements: Mapping[str, str]) -> None:
    """Edit a copy of a seller's source. Each text to replace must occur exactly once in these files."""
    for old, new in replacements.items():
        assert sum(file.read_text().count(old) for file in files) == 1, f"the seller must contain {old!r} once"
        for file in files:
            file.write_text(file.read_text().replace(old, new))


class Sale(NamedTuple):
    order: str
    ticket: int
    pod: str
    answered_at: float


class Audit(NamedTuple):
    lost: int = 0
    """Confirmed sales that the document lacks or contradicts."""
    sold_twice: int = 0
    """Tickets that belong to several orders, according to the answers or the document."""


def audit(sales: list[Sale], document: Mapping[str, Any]) -> Audit:
    confirmed = {(sale.order, sale.ticket) for sale in sales}
    stored = {(key.removeprefix("order/"), ticket) for key, ticket in document.items() if key.startswith("order/")}
    kept = {(order, ticket) for order, ticket in stored if ticket <= document["last-ticket"]}
    buyers = Counter(ticket for _, ticket in confirmed | stored)
    return Audit(len(confirmed - kept), sum(number > 1 for number in buyers.values()))


@asynccontextmanager
async def buying(address: Callable[[], str], clients: int = _CLIENTS) -> AsyncIterator[list[Sale]]:
    """Place orders until the block ends, and yield the growing list of answers.

    Each client repeats its order until it has a ticket, and places the next one at once. The seller
    therefore always has orders in progress, without which even a seller without guards makes no mistake.
    """
    sales: list[Sale] = []
    ended = asyncio.Event()

    async def buy(http: aiohttp.ClientSession, order: str) -> Sale:
        while True:
            with suppress(aiohttp.ClientError, TimeoutError):
                async with http.put(f"{address()}/orders/{order}") as response:
                    assert response.status in (200, 503), await response.text()
                    if response.status == 200:
                        return Sale(**await response.json(), answered_at=time.monotonic())
            await asyncio.sleep(_RETRY_S)

    async def client() -> None:
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(1.0)) as http:
            while not ended.is_set():
                sales.append(await asyncio.wait_for(buy(http, f"o{next(_order_numbers)}"), timeouts.RECOVERY_S))

    async with asyncio.TaskGroup() as group:
        for _ in range(clients):
            group.create_task(client())
        try:
            yield sales
        finally:
            ended.set()
