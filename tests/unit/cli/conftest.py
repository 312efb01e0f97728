import asyncio
import threading

import pytest

from raftq_k8s.api.agent import AgentIdentity
from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpApi
from raftq_k8s.cli.app import run
from raftq_k8s.cli.common.suggestions import NO_KUBECONFIG, select
from raftq_k8s.node.config import RaftqOptions
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import MemberId
from raftq_k8s.storage.volume import MemoryVolume
from tests.support.api.fake_raftq import FakeLeaderServices, fake_operator
from tests.support.api.features import api_with_features
from tests.support.cli.fixtures import closed_address, no_system_certificates  # noqa: F401


class NodeInThread:
    """A one-member cluster with two HTTP APIs: one is open, and the other requires an API token and has leader
    Services.
    """

    def __init__(self, token_file):
        self.token_file = token_file
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        self.url, self.guarded_url = self._run(self._start())

    async def _start(self):
        self._node = Raftq(RaftqOptions(bootstrap=True), volume=MemoryVolume(MemberId("a-0")))
        await self._node.dispatch("serviceStarted", {"node": {"id": "a-0", "time": 1}})
        await self._node.read(10)  # an agent serves no data before it has applied its first entry
        open_api = HttpApi(self._node, "127.0.0.1", 0, identity=AgentIdentity("9.9.9"))
        auth = Authorizer("127.0.0.1", self.token_file)
        parts = AgentParts(operator=fake_operator(FakeLeaderServices()))
        guarded_api = api_with_features(
            self._node, "127.0.0.1", 0, identity=AgentIdentity("9.9.9"), auth=auth, parts=parts
        )
        self._apis = open_api, guarded_api
        for api in self._apis:
            await api.start()
        return tuple(f"http://127.0.0.1:{api.port}" for api in self._apis)

    def stop(self):
        self._run(self._stop())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _stop(self):
        for api in self._apis:
            await api.close()
        await self._node.destroy()

    def _run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(10)


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    token_file = tmp_path_factory.mktemp("secret") / "token"
    token_file.write_text("secret\n")
    node = NodeInThread(token_file)
    yield node
    node.stop()


@pytest.fixture
def raftq(node, monkeypatch, capsys):
    """Return a function that runs a command and returns its exit code, standard output and standard error."""
    monkeypatch.setenv("RAFTQ_SERVER", node.url)
    monkeypatch.delenv("RAFTQ_TOKEN_FILE", raising=False)
    monkeypatch.delenv("RAFTQ_TOKEN", raising=False)
    assert run(["data", "replace", "{}"]) == 0
    capsys.readouterr()

    def run_command(*arguments):
        code = run(arguments)
        captured = capsys.readouterr()
        return code, captured.out, captured.err

    return run_command


@pytest.fixture(autouse=True)
def no_selected_cluster():
    """Forget the namespace that a `RemoteCluster` of an earlier test has selected outside of a command."""
    select(NO_KUBECONFIG)
