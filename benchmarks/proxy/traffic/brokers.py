"""Encodes the few packets of Redis pub/sub and of MQTT 3.1.1 that a publisher and a subscriber need."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from benchmarks.proxy.harness import Greeting

MQTT_CONNECT = Greeting(b"\x10\x0c\x00\x04MQTT\x04\x02\x0e\x10\x00\x00", b"\x20\x02\x00\x00")
"""Starts a clean session with a keep-alive interval of one hour, and lets the broker choose the client ID."""


class Broker(NamedTuple):
    name: str
    login: Sequence[Greeting]
    subscription: Callable[[bytes], Greeting]
    """Returns the exchange that subscribes to a topic."""
    publication: Callable[[bytes, bytes], bytes]
    """Returns what a publisher sends, given a topic and a payload."""
    delivery: Callable[[bytes, bytes], bytes]
    """Returns what a subscriber receives, given a topic and a payload."""


def _redis_string(text: bytes) -> bytes:
    return b"$%d\r\n%s\r\n" % (len(text), text)


def _redis_array(*items: bytes) -> bytes:
    return b"*%d\r\n" % len(items) + b"".join(map(_redis_string, items))


def _redis_subscription(topic: bytes) -> Greeting:
    confirmation = b"*3\r\n" + _redis_string(b"subscribe") + _redis_string(topic) + b":1\r\n"
    return Greeting(_redis_array(b"SUBSCRIBE", topic), confirmation)


def _mqtt_packet(first_byte: int, body: bytes) -> bytes:
    header = bytearray([first_byte])
    length = len(body)
    while length >= 0x80:
        header.append(0x80 | length & 0x7F)
        length >>= 7
    return bytes([*header, length]) + body


def _mqtt_string(text: bytes) -> bytes:
    return len(text).to_bytes(2) + text


def _mqtt_subscription(topic: bytes) -> Greeting:
    packet_id, at_most_once = b"\x00\x01", b"\x00"
    request = _mqtt_packet(0x82, packet_id + _mqtt_string(topic) + at_most_once)
    return Greeting(request, _mqtt_packet(0x90, packet_id + at_most_once))


def _mqtt_publication(topic: bytes, payload: bytes) -> bytes:
    return _mqtt_packet(0x30, _mqtt_string(topic) + payload)


REDIS = Broker(
    name="Redis",
    login=(),
    subscription=_redis_subscription,
    publication=lambda topic, payload: _redis_array(b"PUBLISH", topic, payload),
    delivery=lambda topic, payload: _redis_array(b"message", topic, payload),
)
MOSQUITTO = Broker(
    name="Mosquitto",
    login=(MQTT_CONNECT,),
    subscription=_mqtt_subscription,
    publication=_mqtt_publication,
    delivery=_mqtt_publication,
)
