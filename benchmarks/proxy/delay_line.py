"""Carries packets between two TUN devices, and delays each by the same time. It never drops or reorders a packet.

Arguments: the delay in seconds, and the inherited file descriptors of both devices. Unlike netem, which some kernels
lack, this works wherever a process may open /dev/net/tun.
"""

import os
import select
import sys
import time
from collections import deque
from contextlib import suppress
from typing import NamedTuple, NoReturn

_MAX_PACKET_BYTES = 1 << 17
_PACKETS_PER_TURN = 64
"""Limits how long a burst on one device can hold up the packets that are due."""


class _Packet(NamedTuple):
    due_at: float
    destination: int
    data: bytes


def carry(delay_s: float, one: int, other: int) -> NoReturn:
    """Forward packets in both directions between two non-blocking file descriptors."""
    opposite = {one: other, other: one}
    in_flight: deque[_Packet] = deque()
    while True:
        wait_s = max(0.0, in_flight[0].due_at - time.monotonic()) if in_flight else None
        readable, _, _ = select.select([one, other], [], [], wait_s)
        for source in readable:
            with suppress(BlockingIOError):
                for _turn in range(_PACKETS_PER_TURN):
                    data = os.read(source, _MAX_PACKET_BYTES)
                    in_flight.append(_Packet(time.monotonic() + delay_s, opposite[source], data))
        now = time.monotonic()
        while in_flight and in_flight[0].due_at <= now:
            packet = in_flight.popleft()
            os.write(packet.destination, packet.data)


if __name__ == "__main__":
    carry(float(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
