"""Measures how long subscribers need to catch up after they have not read for a while.

Each topic gets one large message and then many small ones. Small segments take more of a socket's memory than its
receive window assumes. If the buffer cannot grow, Linux drops them, and the sender's retransmission timeout doubles
throughout the pause. Whether that happens depends on the size of the messages, so each topic has another size.
"""

import socket
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import product
from typing import NamedTuple

from benchmarks.proxy.harness import DIRECT, HOST, ROUTES, TIMEOUT_S, greet, receive_exactly
from benchmarks.proxy.network import ClientHost
from benchmarks.proxy.traffic.brokers import MOSQUITTO, REDIS, Broker
from benchmarks.proxy.traffic.pod import Ports

BROKERS = REDIS, MOSQUITTO
PAUSE_S = 30.0

_FIRST_PAYLOAD = bytes(60_000)
_PAYLOADS = {b"updates-%d" % size: bytes(size) for size in (300, 500, 800, 1000, 1200)}
_UPDATES = 1500
_UPDATE_EVERY_S = 0.002
_STAGGER_S = 0.4
"""The groups resume one after another, so that they do not compete for the CPU."""


class SubscriberGroup(NamedTuple):
    """One subscriber for each topic."""

    broker: Broker
    host: ClientHost
    route: str


def catch_up_times(
    hosts: Sequence[ClientHost], ports: Mapping[str, Ports]
) -> dict[SubscriberGroup, list[float | None]]:
    """Pause all subscribers together, and return the seconds that each then needs. `None` means it lost messages."""
    groups = [SubscriberGroup(*each) for each in product(BROKERS, hosts, ROUTES)]
    backlogs = {(broker, topic): _backlog(broker, topic) for broker, topic in product(BROKERS, _PAYLOADS)}
    with ExitStack() as stack, ThreadPoolExecutor(len(groups) * len(_PAYLOADS)) as threads:
        subscribers = {}
        for group, topic in product(groups, _PAYLOADS):
            connection = stack.enter_context(group.host.connect(ports[group.broker.name][group.route]))
            for greeting in (*group.broker.login, group.broker.subscription(topic)):
                greet(connection, greeting)
            subscribers[group, topic] = connection
        publishers = {}
        for broker in BROKERS:
            address = HOST, ports[broker.name][DIRECT]
            publishers[broker] = stack.enter_context(socket.create_connection(address, TIMEOUT_S))
        _publish(publishers)
        time.sleep(PAUSE_S)
        readers = {}
        for group in groups:
            readers[group] = [
                threads.submit(_catch_up, subscribers[group, topic], backlogs[group.broker, topic])
                for topic in _PAYLOADS
            ]
            time.sleep(_STAGGER_S)
        return {group: [each.result() for each in readers[group]] for group in groups}


def _publish(publishers: Mapping[Broker, socket.socket]) -> None:
    """Send all messages. Redis's short replies stay unread."""
    for broker, connection in publishers.items():
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for greeting in broker.login:
            greet(connection, greeting)
        connection.sendall(b"".join(broker.publication(topic, _FIRST_PAYLOAD) for topic in _PAYLOADS))
    for _ in range(_UPDATES):
        time.sleep(_UPDATE_EVERY_S)
        for broker, connection in publishers.items():
            connection.sendall(b"".join(broker.publication(*each) for each in _PAYLOADS.items()))


def _backlog(broker: Broker, topic: bytes) -> bytes:
    return broker.delivery(topic, _FIRST_PAYLOAD) + _UPDATES * broker.delivery(topic, _PAYLOADS[topic])


def _catch_up(connection: socket.socket, backlog: bytes) -> float | None:
    began = time.monotonic()
    with suppress(OSError):
        if receive_exactly(connection, len(backlog)) == backlog:
            return time.monotonic() - began
    return None
