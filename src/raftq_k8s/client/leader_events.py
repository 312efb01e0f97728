"""Turns the agents' stream of leader events into what `Client.watch_leader` yields."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable

import msgspec

from raftq_k8s.client.event_streams import DISCONNECTED
from raftq_k8s.client.http import ServerSentEvent
from raftq_k8s.client.models import LeaderInfo, decode

_FORGET_LEADER_S = 5.0
"""Seconds after a broken connection at which the leader counts as unknown, unless an agent has reported since."""


class _LeaderEvent(msgspec.Struct):
    id: str | None
    term: int
    address: str | None = None


async def leader_changes(
    events: AsyncIterator[ServerSentEvent], is_current: Callable[[int], bool]
) -> AsyncGenerator[LeaderInfo | None, None]:
    """Yield each new leader in the endless stream `events`, or `None` if the leader is no longer known.

    Events whose term fails `is_current` are ignored.
    """

    def is_report(event: ServerSentEvent) -> bool:
        return event.name == "leader" and is_current(decode(event.data, _LeaderEvent).term)

    async def next_report() -> ServerSentEvent:
        while not is_report(event := await anext(events)):
            pass
        return event

    previous = _LeaderEvent(None, term=-1)
    while True:
        event = await anext(events)
        if event is DISCONNECTED and previous.id is not None:
            reconnecting = asyncio.create_task(next_report())  # a timeout would cancel the connection attempt
            try:
                await asyncio.wait([reconnecting], timeout=_FORGET_LEADER_S)
                if not reconnecting.done():
                    previous = _LeaderEvent(None, previous.term)
                    yield None
                event = await reconnecting
            finally:
                reconnecting.cancel()
                await asyncio.gather(reconnecting, return_exceptions=True)
        if is_report(event) and (seen := decode(event.data, _LeaderEvent)) != previous:
            previous = seen
            yield None if seen.id is None else decode(event.data, LeaderInfo)
