"""A `raftq` command for shell scripts that runs as a fork, because the imports of each command would take a second."""

import asyncio
import json
import os
import shlex
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from raftq_k8s.cli.demo import local_cluster

_CLIENT = """
import json, os, socket, sys
test = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
test.connect(sys.argv[1])
socket.send_fds(test, [json.dumps([sys.argv[2:], dict(os.environ), os.getcwd()]).encode()], [0, 1, 2])
sys.exit(int(test.recv(64)))
"""
"""Passes its arguments, environment and standard streams to the test, and exits with the code that it gets back."""
_REQUEST_BYTES = 1 << 17


@asynccontextmanager
async def forked_raftq() -> AsyncIterator[str]:
    """Yield the definition of a shell function `raftq`. It is empty on systems without a fork server."""
    if sys.platform != "linux":
        yield ""
        return
    with TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        address = f"{folder}/socket"
        listener.bind(address)
        listener.listen()
        listener.setblocking(False)
        async with asyncio.TaskGroup() as tasks:
            accepting = tasks.create_task(_accept(listener, tasks))
            yield f'raftq() {{ {shlex.join([sys.executable, "-I", "-S", "-c", _CLIENT, address])} "$@"; }}\n'
            accepting.cancel()


async def _accept(listener: socket.socket, tasks: asyncio.TaskGroup) -> None:
    while True:
        client, _ = await asyncio.get_running_loop().sock_accept(listener)
        tasks.create_task(_run(client))


async def _run(client: socket.socket) -> None:
    with client:
        client.setblocking(True)
        request, streams, _, _ = await asyncio.to_thread(socket.recv_fds, client, _REQUEST_BYTES, 3)
        arguments, env, cwd = json.loads(request)
        command = [sys.executable, "-m", "raftq_k8s.cli.main", *arguments]
        stdin, stdout, stderr = map(os.fdopen, streams, ("rb", "wb", "wb"), strict=True)
        with stdin, stdout, stderr:
            process = local_cluster.start_process(
                command, stdin=stdin, stdout=stdout, stderr=stderr, env=env, cwd=Path(cwd)
            )
        client.send(b"%d" % await asyncio.to_thread(process.wait, 120))
