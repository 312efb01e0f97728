"""Ports for programs that count theirs up from a first one."""

import socket
from collections.abc import Collection
from contextlib import ExitStack

from raftq_k8s.cli.demo import local_cluster


def first_of_free_ports(offsets: Collection[int]) -> int:
    """A port P, so that P + offset is free for each of the offsets, although other tests' agents still run."""
    for first in local_cluster.PORTS[:: max(offsets) + 1]:
        with ExitStack() as held:
            try:
                for offset in offsets:
                    held.enter_context(socket.socket()).bind((local_cluster.HOST, first + offset))
            except OSError:
                continue
            return first
    raise AssertionError(f"there are no free ports at the distances {list(offsets)}")
