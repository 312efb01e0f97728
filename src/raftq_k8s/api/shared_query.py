"""Lets concurrent requests share one query to the other members, which costs far more than a response."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from raftq_k8s.api.member_client import Credentials


class SharedQuery[T]:
    def __init__(self, query: Callable[[Credentials | None], Coroutine[Any, Any, T]]) -> None:
        self._query = query
        self._running: dict[Credentials | None, asyncio.Task[T]] = {}

    async def run(self, credentials: Credentials | None) -> T:
        """Return the result of the query that is running with these credentials, or else of a new one."""
        if credentials not in self._running:  # another member may refuse one client's token, and accept another's
            self._running[credentials] = asyncio.create_task(self._query(credentials))
            self._running[credentials].add_done_callback(lambda _: self._running.pop(credentials))
        return await asyncio.shield(self._running[credentials])
