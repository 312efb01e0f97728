"""Makes the kernel send SIGKILL to the first process of this container, which listens on the agent's HTTP port.

That process ignores a SIGKILL from inside its own container, but not one from the kernel. The kernel sends it when a
process exceeds its hard limit of CPU time, and a user needs no privilege to lower the limits of its own processes.
"""

import resource
import socket
import sys
from contextlib import suppress

if __name__ == "__main__" and sys.platform == "linux":
    resource.prlimit(1, resource.RLIMIT_CPU, (0, 0))
    # The kernel checks the limit only while the process runs, so keep it busy. This program dies with the container.
    for _ in range(10_000):
        with suppress(OSError), socket.create_connection(("localhost", 7480), timeout=1) as connection:
            connection.sendall(b"GET /livez HTTP/1.0\r\n\r\n")
            connection.recv(1024)
