"""Backup files for the tests of `raftq snapshot`, and an agent whose downloads arrive damaged."""

from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

import pytest
from aiohttp import web

from raftq_k8s.api.http import stream_response
from raftq_k8s.node.offline_recovery import BackupHeader, read_backup
from raftq_k8s.raft.types import ClusterId, Index, Term
from raftq_k8s.state.commands import ReplaceDocument, encode
from raftq_k8s.state.machine import StateMachine

FAR_AHEAD = 1 << 40


def backup(cluster: str = "other", index: int = FAR_AHEAD, text: bytes = b'{"seat":"sold"}') -> bytes:
    state = StateMachine()
    state.apply(Index(index), encode(ReplaceDocument(text)))
    return BackupHeader(ClusterId(cluster), Index(index), Term(1)).encode() + b"".join(state.freeze().chunks(1000))


def document(file: Path) -> str:
    return read_backup(file)[1].document.whole()[0].decode()


def files(folder: Path) -> dict[str, bytes]:
    return {each.name: each.read_bytes() for each in folder.iterdir()}


def alter_downloads(monkeypatch: pytest.MonkeyPatch, alter: Callable[[bytes], bytes]) -> None:
    """Make the agents of this process send `alter(backup)` in a well-formed HTTP response, as a proxy can."""

    async def send(request: web.BaseRequest, headers: Mapping[str, str], chunks: Iterable[bytes]) -> web.StreamResponse:
        return await stream_response(request, headers, [alter(b"".join(chunks))])

    monkeypatch.setattr("raftq_k8s.api.cluster.stream_response", send)
