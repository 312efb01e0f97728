"""A client works with an optional Secret volume, whose files appear late and are replaced while it runs."""

import asyncio
import re
import shutil
from contextlib import aclosing
from pathlib import Path

import pytest

from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpApi
from raftq_k8s.client import Client, State, StateData, TokenUnreadable, Unreachable
from raftq_k8s.node.config import RaftqOptions
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import MemberId
from raftq_k8s.storage.volume import MemoryVolume
from tests.support.agents.http_tls import HttpCertificate


class Installation:
    """One agent with TLS and a token, and the volume of its client."""

    def __init__(self, folder: Path, node: Raftq) -> None:
        self._folder = folder
        self._node = node
        self._port = 0
        self.volume = folder / "raftq-client"
        self.volume.mkdir()

    async def start(self, token: str) -> None:
        """Serve with this token and with a new CA."""
        self.certificate = HttpCertificate(self._folder / f"tls of {token}")
        (self._folder / "token").write_text(token)
        auth = Authorizer("127.0.0.1", self._folder / "token")
        parts = AgentParts(http_tls=self.certificate.load())
        self.api = HttpApi(self._node, "127.0.0.1", self._port, auth=auth, parts=parts)
        await self.api.start()
        self._port = self.api.port

    def mount(self, *names: str) -> None:
        for name in names:
            shutil.copy({"token": self._folder / "token", "ca.crt": self.certificate.ca}[name], self.volume / name)

    def client(self) -> Client:
        return Client(f"https://localhost:{self._port}", token=self.volume / "token", ca_file=self.volume / "ca.crt")


@pytest.fixture
async def installation(tmp_path, monkeypatch):
    monkeypatch.setattr("raftq_k8s.client.tls._CHECK_INTERVAL_S", 0.0)
    node = Raftq(RaftqOptions(bootstrap=True), volume=MemoryVolume(MemberId("raftq-0")))
    await node.dispatch("serviceStarted", {"node": {"id": "raftq-0", "time": 1}})
    while not node.leadership().established:
        await node.next_leadership(node.leadership())
    installation = Installation(tmp_path, node)
    await installation.start("first token")
    yield installation
    await installation.api.close()
    await node.destroy()


async def store(data: StateData) -> str:
    data.put("colour", "blue")
    return "stored"


async def test_calls_name_the_missing_file_and_succeed_once_it_is_mounted(installation):
    async with installation.client() as client:
        state = State(client)
        calls = (lambda: client.get("colour"), lambda: state.run(store), lambda: anext(client.watch(0)))
        for name, error in (("token", TokenUnreadable), ("ca.crt", Unreachable)):
            for call in calls:
                with pytest.raises(error, match=re.escape(str(installation.volume / name))):
                    await call()
            installation.mount(name)
        assert await state.run(store) == "stored"
        assert (await client.get("colour")).value == "blue"


async def test_last_content_stays_in_use_while_the_secret_is_replaced(installation):
    installation.mount("token", "ca.crt")
    client = installation.client()  # without `async with`, each call has a transport of its own
    await client.put("colour", "blue")
    shutil.rmtree(installation.volume)
    assert (await client.get("colour")).value == "blue"


async def test_watch_reconnects_with_a_new_token_and_a_new_ca(installation):
    installation.mount("token", "ca.crt")
    async with installation.client() as client, aclosing(client.watch(0)) as watch, asyncio.timeout(60):
        await client.put("before", 1)
        assert (await anext(watch)).changes[0].key == "before"
        resumed = asyncio.ensure_future(anext(watch))
        await installation.api.close()
        await installation.start("second token")
        with pytest.raises(Unreachable):  # the control: the mounted CA is still the old one
            await client.get("before")
        installation.mount("token", "ca.crt")
        await client.put("after", 2)
        assert (await resumed).changes[0].key == "after"
