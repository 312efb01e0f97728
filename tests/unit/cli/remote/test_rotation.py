"""A running command that has found its token in the Secret finds it again after a rotation."""

import asyncio
import os
import sys
from base64 import b64encode
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.server import HttpApi
from raftq_k8s.client import Client
from raftq_k8s.node.config import RaftqOptions
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import MemberId
from raftq_k8s.storage.volume import MemoryVolume
from tests.support import processes
from tests.support.cli.fake_pods_api import FakePodsApi, kubeconfig, pod
from tests.support.waiting import until

pytestmark = pytest.mark.slow


class CountingAuthorizer(Authorizer):
    admitted = 0

    def check(self, request, access):
        super().check(request, access)
        self.admitted += "Authorization" in request.headers


class Release:
    """One agent that requires the token for all reads, behind a fake Kubernetes API."""

    def __init__(self, folder, node):
        self.folder = folder
        self.node = node
        self.port = 0

    async def start_agent(self, token):
        (self.folder / "token").write_text(token)
        self.auth = CountingAuthorizer("127.0.0.1", self.folder / "token", protect_reads=True)
        self.agent = HttpApi(self.node, "127.0.0.1", self.port, auth=self.auth)
        await self.agent.start()
        self.port = self.agent.port

    async def restart_agent(self, token):
        await self.agent.close()
        await self.start_agent(token)

    def store_token(self, token):
        self.kube.secret = {"data": {"token": b64encode(token.encode()).decode()}}

    @asynccontextmanager
    async def running(self, *command):
        environment = {name: value for name, value in os.environ.items() if not name.startswith("RAFTQ_")}
        process = await processes.create_subprocess_exec(
            *(Path(sys.executable).with_name("raftq"), "--namespace", "shop", *command),
            env=environment | {"KUBECONFIG": str(self.folder / "kubeconfig")},
            stdout=asyncio.subprocess.PIPE,
        )
        try:
            await until(lambda: self.auth.admitted, "the command's first request")
            yield process
        finally:
            if process.returncode is None:
                process.kill()
            await process.communicate()


@pytest.fixture
async def release(tmp_path):
    node = Raftq(RaftqOptions(bootstrap=True), volume=MemoryVolume(MemberId("raftq-0")), http_address="raftq-0:7480")
    await node.dispatch("serviceStarted", {"node": {"id": "raftq-0", "time": 1}})
    while not node.leadership().established:
        await node.next_leadership(node.leadership())
    release = Release(tmp_path, node)
    await release.start_agent("old token")
    release.kube = FakePodsApi(release.port)
    release.kube.pods = [pod("raftq-0", "leader")]
    release.store_token("old token")
    (tmp_path / "kubeconfig").write_text(kubeconfig(release.kube.port, {"token": "mine"}))
    yield release
    await release.agent.close()
    await asyncio.to_thread(release.kube.stop)
    await node.destroy()


@pytest.mark.parametrize("command", ["status --watch", "history --watch", "proxy --listen 127.0.0.1:0 --port 7480"])
async def test_command_is_admitted_again_after_a_rotation(release, command):
    async with release.running(*command.split()):
        release.store_token("new token")
        await release.restart_agent("new token")
        await until(lambda: release.auth.admitted, "a request with the new token")


async def test_watch_misses_no_change_during_a_rotation(release):
    async with release.running("data", "watch", "--after", "0") as watch, asyncio.timeout(60):
        release.store_token("new token")
        await release.restart_agent("new token")
        await Client(f"127.0.0.1:{release.port}", token="new token").put("later", 1)
        assert b"later" in await watch.stdout.readline()


async def test_watch_ends_if_the_secret_has_no_other_token(release):
    async with release.running("data", "watch") as watch, asyncio.timeout(60):
        await release.restart_agent("new token")
        assert await watch.wait() == 1


async def test_token_file_is_never_replaced_by_the_secret(release, tmp_path):
    (tmp_path / "mine").write_text("old token")
    async with release.running("data", "watch", "--token-file", str(tmp_path / "mine")) as watch, asyncio.timeout(60):
        release.store_token("new token")
        await release.restart_agent("new token")
        assert await watch.wait() == 1
