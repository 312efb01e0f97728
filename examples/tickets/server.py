"""Sells numbered tickets, and neither loses one nor sells one twice when the leader changes.

`PUT /orders/NAME` returns the ticket of that order, and a repeated order gets the same ticket. After status 503 or a
broken connection, the client repeats its order. docs/keep-state.md explains the steps.
"""

import asyncio
import os
import re
from collections.abc import AsyncIterator

from aiohttp import web

from raftq_k8s.client import Client, ClientError, Condition, Presence, Put


class Seller:
    """Keeps the sales in memory, and stores each one in raftq before it answers."""

    def __init__(self, raftq: Client) -> None:
        self._raftq = raftq
        self._one_at_a_time = asyncio.Lock()
        self._tickets: dict[str, int] = {}  # by order
        self._last_ticket = 0
        self._loaded_in: int | None = None  # the term for which the two fields above are valid

    async def sell(self, order: str, term: int) -> int:
        """Return the order's ticket. The caller has learned that this pod's agent leads in `term`."""
        async with self._one_at_a_time:
            if self._loaded_in != term:
                await self._load(term)
            if order not in self._tickets:
                ticket = self._last_ticket + 1
                self._loaded_in = None  # if the write fails, it may still have taken effect, so load again
                await self._store(order, ticket, term)
                self._tickets[order] = ticket
                self._last_ticket = ticket
                self._loaded_in = term
            return self._tickets[order]

    async def _load(self, term: int) -> None:
        stored = await self._raftq.keys("order/")
        self._tickets = {key.removeprefix("order/"): each.value for key, each in stored.keys.items()}
        self._last_ticket = max(self._tickets.values(), default=0)
        self._loaded_in = term

    async def _store(self, order: str, ticket: int, term: int) -> None:
        writes = [Put(f"order/{order}", ticket), Put(f"ticket/{ticket}", order)]
        # The term stops the write if the leader has changed. The conditions guard against a write of the same term
        # that timed out, and arrives after the sales were loaded again.
        both_are_new = [Condition(write.key, Presence.ABSENT) for write in writes]
        await self._raftq.transact(writes, both_are_new, term=term)


def try_again(reason: str) -> web.Response:
    response = web.json_response({"error": reason}, status=503, headers={"Retry-After": "1"})
    response.force_close()  # a new connection reaches the current leader
    return response


def create_app(raftq: Client) -> web.Application:
    """Return the web application. `raftq` must be connected only to the agent in this pod."""
    seller = Seller(raftq)

    async def put_order(request: web.Request) -> web.Response:
        order = request.match_info["order"]
        if not re.fullmatch(r"[\w-]{1,100}", order):
            return web.json_response({"error": "name the order with up to 100 letters, digits, - and _"}, status=400)
        try:
            leader = await raftq.leader()
            if not leader.is_me:
                return try_again("this pod is not the leader")
            ticket = await seller.sell(order, leader.term)
        except ClientError as error:
            print(f"order {order} failed: {error}", flush=True)
            return try_again(str(error))
        return web.json_response({"order": order, "ticket": ticket, "pod": leader.id})

    async def get_ready(request: web.Request) -> web.Response:
        return web.Response(text="ready")  # also in a follower, because only a Ready pod can take over

    async def keep_connections(app: web.Application) -> AsyncIterator[None]:
        async with raftq:
            yield

    app = web.Application()
    app.add_routes([web.put("/orders/{order}", put_order), web.get("/ready", get_ready)])
    app.cleanup_ctx.append(keep_connections)
    return app


if __name__ == "__main__":
    web.run_app(create_app(Client("http://localhost:7480", token=os.environ["TOKEN"])), port=8080, shutdown_timeout=2)
