"""The connection to the program in the client pod, through `kubectl exec`."""

import json
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from tests.support import processes, timeouts

POD = "client"
PYTHON = "/opt/raftq/bin/python"
_LIFETIME_S = 24 * 3600.0


class BenchmarkFailed(Exception):
    """The measurement cannot continue. The message is for the user."""


class Client:
    def __init__(self, process: processes.Popen) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._process, self._input, self._output = process, process.stdin, process.stdout
        self._lock = threading.Lock()

    def call(self, method: str, *arguments: object) -> Any:
        """Call a method of `in_pods.recorder.Recorder`, from any thread. Raises `BenchmarkFailed`."""
        line = b""
        with self._lock, suppress(BrokenPipeError, ValueError):  # the input is closed
            # A connection that stalls is never closed, and all other deadlines are on the clock of the client pod.
            deadline = threading.Timer(timeouts.CONDITION_S, self._process.kill)
            deadline.daemon = True
            deadline.start()
            try:
                self._input.write(f"{json.dumps([method, *arguments])}\n".encode())
                self._input.flush()
                line = self._output.readline()
            finally:
                deadline.cancel()
        if not line.endswith(b"\n"):
            raise BenchmarkFailed("kubectl exec lost the client pod. Check that you may exec into pods, and run again")
        reply = json.loads(line)
        if "error" in reply:
            raise BenchmarkFailed(f"the client pod's request ({method}) failed: {reply['error']}")
        return reply["result"]

    def close(self) -> None:
        """Make all calls fail, which stops the threads that are still measuring."""
        self._process.kill()
        self._process.wait()
        with suppress(BrokenPipeError):  # a call may have left its line in the buffer
            self._input.close()


@contextmanager
def connected(namespace: str) -> Iterator[Client]:
    command = ["kubectl", "--namespace", namespace, "exec", "--stdin", POD, "--", PYTHON, "-m", "in_pods.recorder"]
    client = Client(processes.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, timeout=_LIFETIME_S))
    try:
        yield client
    finally:
        client.close()
