"""The event bus through which a node and its application notify each other.

The node does not wait for the listeners of the events that it emits. A listener must not block the event loop, though.
The following rules apply to `emit`. In contrast, `dispatch` waits for the listeners and raises their exceptions.

Each listener has its own queues, one per destination if the event has destinations. A queue delivers one message at a
time, and is bounded: if a listener is too slow, the oldest messages are dropped. For `roleChanged`, only the latest
message is kept, so that a busy listener receives the current role. A delivery that takes longer than 5 times the
message's timeout is cancelled. Exceptions raised by listeners are logged.
"""

import asyncio
import inspect
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from enum import StrEnum
from typing import Annotated, TypeAlias, TypeVar

import msgspec

from raftq_k8s.node import arguments
from raftq_k8s.node.errors import BadMessage, UnknownEvent
from raftq_k8s.raft.types import MemberId, Milliseconds

_T = TypeVar("_T")
_Time: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)] | float
"""Peers ignore a message that contains an integer outside of this range."""

_log = logging.getLogger(__name__)


class RaftEvent(StrEnum):
    """Names of the events that a node and its application exchange."""

    # from the application
    SERVICE_STARTED = "serviceStarted"
    SERVICE_CRASHED = "serviceCrashed"
    REPLICATE_DATA = "replicateData"
    ACK_NODE = "ackNode"
    # to the application
    LOG = "log"
    ROLE_CHANGED = "roleChanged"
    # to the application, which carries the message to `message["destination"]`
    VOTE_REQUEST = "voteRequest"
    VOTE_RESPONSE = "voteResponse"
    SYNC_DATA = "syncData"
    DATA_RESPONSE = "dataResponse"
    # from the application, which received the message
    VOTE_REQUEST_RECEIVED = "voteRequestReceived"
    VOTE_RESPONSE_RECEIVED = "voteResponseReceived"
    DATA_RECEIVED = "dataReceived"
    DATA_RESPONSE_RECEIVED = "dataResponseReceived"


RECEIVED_AS = {
    RaftEvent.VOTE_REQUEST: RaftEvent.VOTE_REQUEST_RECEIVED,
    RaftEvent.VOTE_RESPONSE: RaftEvent.VOTE_RESPONSE_RECEIVED,
    RaftEvent.SYNC_DATA: RaftEvent.DATA_RECEIVED,
    RaftEvent.DATA_RESPONSE: RaftEvent.DATA_RESPONSE_RECEIVED,
}
"""Maps the event name under which a peer message is sent to the event name under which it is received."""

SENT_AS = {received: sent for sent, received in RECEIVED_AS.items()}


class RaftNode(msgspec.Struct):
    """A node's name and availability, as the application reports them in events."""

    id: MemberId
    time: int | float = 0
    """When the node was last known to be present, in milliseconds since the epoch. 0 means that it is unavailable."""


class ServiceStarted(msgspec.Struct):
    node: RaftNode


class ServiceCrashed(msgspec.Struct):
    reason: object = ""
    """Text, or anything else that can be logged, such as an exception."""


class AckNode(msgspec.Struct):
    id: MemberId
    time: int | float = 0
    leave: bool = False
    """Whether the node is leaving the cluster permanently."""


def check_node(event: RaftEvent, node: RaftNode | AckNode) -> RaftNode:
    """Return a copy of a node that the application has reported. Raises `BadMessage` if peers could not accept it."""
    return RaftNode(
        arguments.convert(f"the id in the {event} message", node.id, MemberId, "a string"),
        arguments.convert(f"the time in the {event} message", node.time, _Time, "milliseconds since the epoch"),
    )


def event_named(name: str) -> RaftEvent:
    """Return the event with this name. Raises `UnknownEvent` if there is none."""
    try:
        return RaftEvent(name)
    except ValueError:
        raise UnknownEvent(name) from None


def parse_message(event: RaftEvent, message: object, shape: type[_T]) -> _T:
    """Convert a dict, or an object with matching attributes, to `shape`. Raises `BadMessage` if it does not match."""
    try:
        return msgspec.convert(message, shape, from_attributes=True)
    except (msgspec.ValidationError, UnicodeError) as error:
        raise BadMessage(f"invalid {event} message: {error}") from None


Listener: TypeAlias = Callable[..., Awaitable[None] | None]
"""Callback for an event. An ordinary function is called on the event loop and must not block. A coroutine function is
awaited, so it may wait for I/O."""

Unsubscribe: TypeAlias = Callable[[], None]

_DELIVERY_TIMEOUTS = 5
"""A call to a listener is cancelled after this many times the message's timeout."""

_QUEUE_LIMITS = {RaftEvent.ROLE_CHANGED: 1, RaftEvent.LOG: 1000}
_MESSAGE_QUEUE_LIMIT = 64


class _DeliveryQueue:
    """Delivers messages to one listener, in order, in a task of its own."""

    def __init__(self, event: RaftEvent, listener: Listener) -> None:
        self._event = event
        self._listener = listener
        limit = _QUEUE_LIMITS.get(event, _MESSAGE_QUEUE_LIMIT)
        self._messages: deque[tuple[object, Milliseconds | None]] = deque(maxlen=limit)
        self._filled = asyncio.Event()
        self._task = asyncio.create_task(self._deliver_all(), name=f"raftq {event}")

    def put(self, message: object, timeout_ms: Milliseconds | None) -> None:
        self._messages.append((message, timeout_ms))
        self._filled.set()

    def close(self) -> None:
        self._task.cancel()

    async def _deliver_all(self) -> None:
        while True:
            await self._filled.wait()
            self._filled.clear()
            while self._messages:
                await self._deliver(*self._messages.popleft())

    async def _deliver(self, message: object, timeout_ms: Milliseconds | None) -> None:
        timeout_s = None if timeout_ms is None else _DELIVERY_TIMEOUTS * timeout_ms / 1000.0
        try:
            async with asyncio.timeout(timeout_s):
                await _call(self._listener, message)
        except Exception as error:  # a failing listener of the application must not stop the node
            _log.warning("a listener for the event %s failed or timed out: %r", self._event, error)


async def _call(listener: Listener, message: object) -> None:
    result = listener(message)
    if inspect.isawaitable(result):
        await result


class _Subscription:
    def __init__(self, event: RaftEvent, listener: Listener) -> None:
        self._event = event
        self.listener = listener
        self._queues: dict[MemberId | None, _DeliveryQueue] = {}

    def put(self, message: object, destination: MemberId | None, timeout_ms: Milliseconds | None) -> None:
        queue = self._queues.get(destination)
        if queue is None:
            queue = self._queues[destination] = _DeliveryQueue(self._event, self.listener)
        queue.put(message, timeout_ms)

    def close(self) -> None:
        for queue in self._queues.values():
            queue.close()
        self._queues.clear()


class EventBus:
    def __init__(self) -> None:
        self._subscriptions: dict[RaftEvent, list[_Subscription]] = {event: [] for event in RaftEvent}

    def subscribe(self, event: RaftEvent, listener: Listener) -> Unsubscribe:
        subscription = _Subscription(event, listener)
        self._subscriptions[event].append(subscription)

        def unsubscribe() -> None:
            if subscription in self._subscriptions[event]:
                self._subscriptions[event].remove(subscription)
                subscription.close()

        return unsubscribe

    def emit(
        self,
        event: RaftEvent,
        message: object,
        destination: MemberId | None = None,
        timeout_ms: Milliseconds | None = None,
    ) -> None:
        """Queue a message for every listener, and return without waiting for the delivery."""
        for subscription in self._subscriptions[event]:
            subscription.put(message, destination, timeout_ms)

    async def dispatch(self, event: RaftEvent, message: object) -> None:
        """Call all listeners concurrently and wait for them.

        If any listeners fail, raise the exception of the one that subscribed first.
        """
        subscriptions = tuple(self._subscriptions[event])
        results = await asyncio.gather(
            *(_call(subscription.listener, message) for subscription in subscriptions), return_exceptions=True
        )
        for result in results:
            if isinstance(result, BaseException):
                raise result

    def close(self) -> None:
        """Remove all listeners, and cancel deliveries in progress."""
        for subscriptions in self._subscriptions.values():
            for subscription in subscriptions:
                subscription.close()
            subscriptions.clear()
