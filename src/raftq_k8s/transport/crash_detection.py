"""Detects quickly that a peer's process has exited, so that the members need not wait for an election timeout.

When a process exits, the kernel closes its connections and refuses new ones (ECONNREFUSED). A peer therefore counts as
crashed if two things happen: its last connection closes, and a new connection to its address is refused.

Because pods reuse IP addresses, this must be an address at which this node has reached that same process before. A node
that has only an incoming connection from a peer therefore also dials that peer once. It reads the peer's hello message,
and then closes the extra connection.

Nothing else counts as evidence of a crash: not a timeout, a reset, an unreachable host, an unresolved name, or an
answer from another process. The evidence can be false, because a firewall or a proxy may refuse connections to a
running process. `raft.crash_evidence` explains how the evidence speeds up an election, and why that is safe even if the
evidence is false.
"""

import asyncio
import contextlib
import errno
import socket
from typing import NamedTuple

from raftq_k8s.raft.membership import Identity
from raftq_k8s.transport.dialer import HostPort

CHECK_TIMEOUT_S = 1.0
"""Seconds within which a disconnected peer's port must refuse a connection for the peer to count as crashed.

An exiting process closes its listening socket within milliseconds of its connections. A longer test would gain little,
because the followers start an election after their election timeout anyway.
"""
SECOND_CHECK_AFTER_S = 0.02
"""Seconds after which a second check starts beside the first, if that has no result yet.

If a handshake coincides with the closing of the listening socket, Linux can drop the connection without a reset. The
first check would then wait in vain. It still continues, because it may only be waiting for a slow network.
"""


class AnsweredDial(NamedTuple):
    address: HostPort
    process: Identity


async def is_refused_soon(address: HostPort) -> bool:
    """Try to connect to `address`, and return whether a connection is refused within `CHECK_TIMEOUT_S`.

    The host in `address` must be an IP address.
    """
    checks = [asyncio.create_task(_check(address, after_s)) for after_s in (0.0, SECOND_CHECK_AFTER_S)]
    try:
        done, _ = await asyncio.wait(checks, timeout=CHECK_TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED)
        return any(check.result() for check in done)
    finally:
        for check in checks:
            check.cancel()
        await asyncio.wait(checks)


async def _check(address: HostPort, after_s: float) -> bool:
    """Wait for `after_s`, and then connect until a connection is refused. Return `False` after a local error.

    The kernel may accept a connection at first, because the sockets of an exiting process are closed one after another.
    Such a connection is reset when the listening socket closes, and this function then connects again.
    """
    await asyncio.sleep(after_s)
    delay_s = 0.0
    with contextlib.suppress(OSError):  # such as a lack of file descriptors
        while await _connect_until_closed(address) != errno.ECONNREFUSED:
            await asyncio.sleep(delay_s)
            delay_s = 2 * delay_s + 0.001
        return True
    return False


async def _connect_until_closed(address: HostPort) -> int:
    """Connect to `address`, and wait until the peer closes the connection or sends data.

    Return the errno if connecting fails, and otherwise 0. `loop.sock_connect` is avoided because uvloop resolves even
    an IP address in a thread, which takes milliseconds the first time.
    """
    loop = asyncio.get_running_loop()
    writable = asyncio.Event()
    with socket.socket(socket.AF_INET6 if ":" in address.host else socket.AF_INET) as sock:
        sock.setblocking(False)
        if (error := sock.connect_ex(address)) == errno.EINPROGRESS:
            loop.add_writer(sock, writable.set)
            try:
                await writable.wait()
            finally:
                loop.remove_writer(sock)
            error = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if not error:
            with contextlib.suppress(ConnectionError):
                await loop.sock_recv(sock, 1)
        return error
