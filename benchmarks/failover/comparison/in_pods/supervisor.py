"""The first process of the application's container. It runs the command in its arguments, and kills it on request.

A client connects to `PORT`, and sends one line: `container` or `process`. The supervisor kills the server with SIGKILL,
and sends a line back when the server has exited. After `container` it exits too, so that Kubernetes sees the crash.
After `process` it keeps running, like a start script that does not watch its server.

The server reports its name as `POD@START`, so that a client can tell a restarted server from the previous one. With
`--alone` before the command, the pod has no elector, and the supervisor tells the server that it leads.
"""

import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

PORT = 7490
FOLDER = "/crashes"
"""A volume that outlives the container."""
RESTART_DELAY_S = 10
"""The shortest delay of Kubernetes' `CrashLoopBackOff`. The kubelet restarts a container at once after its first crash,
so the supervisor waits instead."""
ALONE = "--alone"
_AGENT_PORT = 7480


def announce_leadership(listener: socket.socket, term: int) -> NoReturn:
    """Serve the event stream of an agent that always leads, to one client at a time."""
    event = f"data: {json.dumps({'is_me': True, 'term': term})}\n\n".encode()
    while True:
        connection, _ = listener.accept()
        with connection, suppress(OSError):
            connection.recv(4096)
            connection.sendall(b"HTTP/1.0 200 OK\r\n\r\n")
            while True:
                connection.sendall(event)
                time.sleep(5)  # the example's server expects a line every 15 seconds


def supervise(command: list[str], listener: socket.socket, crash_marker: Path) -> NoReturn:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # a container's first process has no default action
    if crash_marker.exists():
        time.sleep(RESTART_DELAY_S)
    server = subprocess.Popen(command)
    try:
        while True:
            connection, _ = listener.accept()
            with connection, connection.makefile() as lines:
                if (victim := lines.readline().strip()) not in ("container", "process"):
                    continue
                server.kill()
                server.wait()
                connection.sendall(b"\n")
            if victim == "container":
                crash_marker.touch()
                os._exit(128 + signal.SIGKILL)
    finally:
        server.terminate()
        server.wait()


if __name__ == "__main__":
    has_ipv6 = socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if has_ipv6 else socket.AF_INET
    control = socket.create_server(("", PORT), family=family, dualstack_ipv6=has_ipv6)
    started_ms = time.time_ns() // 10**6
    if ALONE in sys.argv:
        sys.argv.remove(ALONE)
        agent = socket.create_server(("127.0.0.1", _AGENT_PORT))
        threading.Thread(target=announce_leadership, args=(agent, started_ms), daemon=True).start()
    supervise([*sys.argv[1:], f"--pod={socket.gethostname()}@{started_ms}"], control, Path(FOLDER, "crashed"))
