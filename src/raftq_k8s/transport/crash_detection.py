"""Detects that a peer's process has exited, from the way the kernel on the peer's machine handles connections.

When a process exits, the kernel closes its connections and refuses new ones (ECONNREFUSED). The two observations
together are evidence of a crash: the last connection to a process closed, and a new connection is refused at an address
where that same process had answered a dial from this node. The member's name is not enough, because pods reuse IP
addresses. A node that was dialed by a peer therefore also dials that peer once, reads its hello, and closes the extra
connection.

Nothing else counts as evidence: not a timeout, a reset, an unreachable host, an unresolved name, or an answer from
another process. The evidence can be false, because a firewall or a proxy may refuse connections to a running process.
`raft.crash_evidence` explains which vote refusal periods the evidence cuts short, and why that is safe even if the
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
"""Seconds to wait for a connection to be refused.

An exiting process closes its listening socket within milliseconds of its connections. Later evidence is of little use,
because by then the followers start an election without it.
"""


class AnsweredDial(NamedTuple):
    """A process that answered a dial from this node, and the address at which it answered."""

    address: HostPort
    process: Identity


async def is_refused_soon(address: HostPort) -> bool:
    """Return whether a connection to `address`, an IP address and port, is refused within `CHECK_TIMEOUT_S`.

    The kernel may accept a connection at first, because the sockets of an exiting process are closed one after another.
    Such a connection is reset when the listening socket closes, and this function then connects again.
    """
    delay_s = 0.0
    with contextlib.suppress(OSError):  # includes the timeout and a lack of file descriptors
        async with asyncio.timeout(CHECK_TIMEOUT_S):
            while await _connect_until_closed(address) != errno.ECONNREFUSED:
                await asyncio.sleep(delay_s)
                delay_s = 2 * delay_s + 0.001
            return True
    return False


async def _connect_until_closed(address: HostPort) -> int:
    """Connect and wait until the peer closes or sends data. Return the errno if connecting fails, and 0 otherwise.

    This avoids `loop.sock_connect` because uvloop resolves even an IP address in a thread, which takes milliseconds the
    first time.
    """
    loop, writable = asyncio.get_running_loop(), asyncio.Event()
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
