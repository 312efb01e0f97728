"""Runs the operations of `volume_program.py` in a temporary pod."""

import json
import zlib
from collections.abc import Iterator
from contextlib import aclosing
from importlib.resources import files
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, Final, NamedTuple

from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.rebuild.temporary_pod import CONTAINER
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.raft.types import ClusterId

_LOADER: Final = "import sys; exec(sys.stdin.buffer.read(int(sys.argv[1])))"
"""Reads the program from standard input, because the arguments travel in a URL, whose length is limited."""
_CHUNK_BYTES: Final = 1 << 16
_SILENCE_S: Final = 300.0
"""Seconds without output after which a volume counts as hung. With a low CPU limit, staging takes minutes."""
_GZIP: Final = zlib.MAX_WBITS | 16


class VolumeFailed(Exception):
    """An operation on a volume has failed, or its outcome is unknown. The message names the cause."""


class VolumeFacts(NamedTuple):
    version: str
    """Version of raftq in the agents' image."""
    folders: list[str]
    """The folders that have copies: `.` for the volume itself, and `archive/NAME` for each archive."""
    free_bytes: int
    recovered: str | None
    """ID of the cluster that a rebuild or a recovery has created on this volume, if its files are in place."""


class RemoteVolume:
    """The volume of one member. Each method raises `VolumeFailed`."""

    def __init__(self, api: RemoteClient, member: str, data: str) -> None:
        """`member` is also the name of the temporary pod, in which the agent's files are in the folder `data`."""
        self.member = member
        self._api = api
        self._data = data

    async def describe(self) -> VolumeFacts:
        return VolumeFacts(**await self._call(BytesIO(), operation="describe"))

    async def download(self, folder: str, destination: Path) -> None:
        """Save the files of a copy in the existing directory `destination`. Also raises `OSError`."""
        with TemporaryFile(dir=destination) as reply:
            sizes = (await self._call(reply, operation="send", folder=folder))["files"]
            for name, size in sizes.items():
                with (destination / Path(name).name).open("wb") as file:
                    for start in range(0, size, _CHUNK_BYTES):
                        file.write(reply.read(min(_CHUNK_BYTES, size - start)))

    async def stage(self, cluster: ClusterId, backup: bytes) -> None:
        """Write the files of the new cluster beside the old ones, which stay in use."""
        await self._call(BytesIO(), backup, operation="stage", member=self.member, cluster=cluster)

    async def switch(self, cluster: ClusterId, *, replaces: ClusterId, is_first: bool) -> str | None:
        """Give the volume to the new cluster. Return the name of the archive, or `None` if the volume was empty."""
        reply = await self._call(BytesIO(), operation="switch", cluster=cluster, replaces=replaces, is_first=is_first)
        archive: str | None = reply["archive"]
        return archive

    async def _call(self, reply: IO[bytes], backup: bytes = b"", **request: object) -> dict[str, Any]:
        """Write the program's reply to `reply`, and return its first line. `reply` is left after that line."""
        program = files(__package__).joinpath("volume_program.py").read_bytes()
        line = json.dumps({**request, "data": self._data, "backup_bytes": len(backup)}).encode() + b"\n"
        command = ("python3", "-c", _LOADER, str(len(program)))
        output = self._api.stream_command(self.member, CONTAINER, command, _split(program + line, backup), _SILENCE_S)
        decompressor = zlib.decompressobj(_GZIP)
        try:
            async with aclosing(output):
                async for chunk in output:
                    reply.write(decompressor.decompress(chunk))
                    if decompressor.eof:
                        break
        except KubeError as error:
            raise VolumeFailed(str(error)) from error
        except zlib.error as error:
            raise VolumeFailed("the temporary pod's reply is damaged; check the volume for disk errors") from error
        if not decompressor.eof:
            raise VolumeFailed("the connection to the temporary pod was closed early")
        reply.seek(0)
        result: dict[str, Any] = json.loads(reply.readline())
        if "error" in result:
            raise VolumeFailed(result["error"])
        return result


def _split(*parts: bytes) -> Iterator[bytes]:
    return (part[start : start + _CHUNK_BYTES] for part in parts for start in range(0, len(part), _CHUNK_BYTES))
