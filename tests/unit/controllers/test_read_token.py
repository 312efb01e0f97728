"""The key `read-token` of the Secret NAME-auth, which the agents generate but can do without."""

import asyncio
from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from raftq_k8s.controllers.auth_secret import AuthSecret, AuthTimings
from raftq_k8s.controllers.pod_model import PodSet
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.logged import logged

NAME, KEY = "raftq-auth", "read-token"
OTHERS = {"secret": "sixteen-characters", "token": "t"}
LONG = 3600.0
FAST = AuthTimings(retry=0.005, poll=0.005, write_back=LONG, joint_start=LONG, check=0.01, rare_check=0.02)


class Reader:
    """An agent that uses the read token, with its volume and the mount of the Secret."""

    def __init__(self, api: FakeKubeApi, client: KubeClient, folder: Path, timings: AuthTimings = FAST) -> None:
        self._api = api
        self._mount, self._data = folder / "mount", folder / "data"
        self._mount.mkdir(parents=True)
        self._data.mkdir()
        self.file = self._data / f"raftq.{KEY}"
        pods = PodSet("raftq", "app=raftq")
        self.secret = AuthSecret(client, pods, self._mount, self._data, timings, token_files=[self.file])

    def mount(self, values: dict[str, str]) -> None:
        for key, value in values.items():
            (self._mount / key).write_text(value)
        if KEY not in values:
            (self._mount / KEY).unlink(missing_ok=True)

    def copy(self, values: dict[str, str]) -> None:
        for key, value in values.items():
            (self._data / f"raftq.{key}").write_text(value)

    def copied(self, key: str = KEY) -> str | None:
        try:
            return (self._data / f"raftq.{key}").read_text()
        except FileNotFoundError:
            return None

    async def reconciled(self, times: int) -> None:
        count = self.secret.metrics.count + times
        await self._api.until(lambda: self.secret.metrics.count > count)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        await self.secret.obtain()
        tasks = [asyncio.create_task(each.run()) for each in (self.secret, self.secret.read_token)]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()


@pytest.fixture
async def api() -> AsyncIterator[FakeKubeApi]:
    async with FakeKubeApi() as fake:
        fake.create_secret(NAME, **OTHERS)
        yield fake


@pytest.fixture
async def client(api: FakeKubeApi) -> AsyncIterator[KubeClient]:
    client = KubeClient(KubeClientConfig(api.url, "test"), first_limit_s=1)
    yield client
    await client.close()


@pytest.fixture
def agent(api: FakeKubeApi, client: KubeClient, tmp_path: Path) -> Reader:
    return Reader(api, client, tmp_path / "agent")


def written(api: FakeKubeApi) -> dict[str, str]:
    return {key: b64decode(value).decode() for key, value in api.secrets[NAME].get("data", {}).items()}


def refuse_writes(api: FakeKubeApi, status: int) -> None:
    api.refuse = lambda request: status if request.method == "PATCH" else None


async def test_new_installation_gets_the_read_token_in_its_only_write(api: FakeKubeApi, agent: Reader) -> None:
    api.create_secret(NAME)
    await agent.secret.obtain()
    assert agent.copied() == written(api)[KEY] != written(api)["token"]
    assert api.statuses("PATCH") == [200]


@pytest.mark.parametrize("is_mounted", [True, False])
async def test_start_does_not_write_just_for_the_read_token(api: FakeKubeApi, agent: Reader, is_mounted: bool) -> None:
    agent.mount(OTHERS if is_mounted else {})
    await agent.secret.obtain()
    assert [method for method, _, _ in api.requests] == ([] if is_mounted else ["GET"])
    assert agent.copied("token") == "t"


async def test_upgraded_agents_agree_on_a_read_token_before_their_mounts_show_it(
    api: FakeKubeApi, client: KubeClient, tmp_path: Path
) -> None:
    first, second = (Reader(api, client, tmp_path / name, replace(FAST, check=LONG, rare_check=LONG)) for name in "ab")
    first.mount(OTHERS)
    second.mount(OTHERS)
    async with first.running(), second.running():
        await api.until(lambda: first.copied() and second.copied())
        requests = len(api.requests)
        await first.reconciled(10)
    assert written(api) == OTHERS | {KEY: first.copied()} == OTHERS | {KEY: second.copied()}
    assert len(api.requests) == requests


@pytest.mark.parametrize("status", [422, 403], ids=["immutable", "forbidden"])
async def test_refused_write_is_not_repeated_and_holds_up_nothing(
    api: FakeKubeApi, agent: Reader, status: int, caplog: pytest.LogCaptureFixture
) -> None:
    refuse_writes(api, status)
    agent.mount(OTHERS)
    async with agent.running():
        await agent.reconciled(30)
        assert (api.statuses("PATCH"), agent.copied()) == ([status], None)
        agent.mount(OTHERS | {"token": "rotated"})
        await api.until(lambda: agent.copied("token") == "rotated")
        agent.mount(OTHERS | {KEY: "added later"})
        await api.until(lambda: agent.copied() == "added later")
        agent.mount(OTHERS)
        await api.until(lambda: agent.copied() is None)
    assert len(logged(caplog, "controllers.read_token")) == 1


async def test_copy_stays_in_use_after_a_restart_while_the_mount_lags_and_the_api_fails(
    api: FakeKubeApi, client: KubeClient, tmp_path: Path
) -> None:
    agent = Reader(api, client, tmp_path, replace(FAST, check=LONG))
    api.refuse = lambda request: 503
    agent.copy(OTHERS | {KEY: "r"})
    agent.mount(OTHERS)
    async with agent.running():
        await api.until(lambda: len(api.requests) > 3)
        assert agent.copied() == "r"


@pytest.mark.parametrize("status", [403, 503])
async def test_copy_is_dropped_until_the_api_confirms_it_again(api: FakeKubeApi, agent: Reader, status: int) -> None:
    api.create_secret(NAME, **OTHERS, **{KEY: "r"})
    api.refuse = lambda request: status
    agent.copy(OTHERS | {KEY: "r"})
    agent.mount(OTHERS)
    async with agent.running():
        await api.until(lambda: agent.copied() is None)
        api.refuse = lambda request: None
        await api.until(lambda: agent.copied() == "r")


@pytest.mark.parametrize("status", [422, 503])
async def test_copy_is_dropped_if_the_secret_lacks_the_key(api: FakeKubeApi, agent: Reader, status: int) -> None:
    refuse_writes(api, status)
    agent.copy(OTHERS | {KEY: "revoked"})
    agent.mount(OTHERS)
    async with agent.running():
        await api.until(lambda: agent.copied() is None)
    assert KEY not in written(api)


async def test_copy_outlasts_an_emptied_secret_while_the_mount_lags(api: FakeKubeApi, agent: Reader) -> None:
    api.create_secret(NAME)
    agent.copy(OTHERS | {KEY: "r"})
    agent.mount(OTHERS)
    async with agent.running():
        await api.until(lambda: len(api.requests) > 3)
        agent.secret.request_check()
        await api.until(lambda: "token" in written(api))
    assert written(api) == OTHERS | {KEY: "r"}


@pytest.mark.parametrize("remover", ["owner", "admission"])
async def test_agent_gives_up_if_the_key_is_removed_before_the_mount_shows_it(
    api: FakeKubeApi, agent: Reader, remover: str, caplog: pytest.LogCaptureFixture
) -> None:
    def drop_key(request: web.Request, body: Any) -> None:
        if request.method == "PATCH":
            del body["data"][KEY]

    if remover == "admission":
        api.before = drop_key
    agent.mount(OTHERS)
    async with agent.running():
        if remover == "owner":
            await api.until(agent.copied)
            api.create_secret(NAME, **OTHERS)
        await api.until(lambda: logged(caplog, "controllers.read_token"))
        requests = len(api.requests)
        agent.mount(OTHERS | {"token": "rotated"})
        await agent.reconciled(30)
    assert (agent.copied(), agent.copied("token")) == (None, "rotated")
    assert (api.statuses("PATCH"), len(api.requests)) == ([200], requests)
    assert len(logged(caplog, "controllers.read_token")) == 1


async def test_other_keys_are_copied_while_the_request_for_the_read_token_hangs(
    api: FakeKubeApi, client: KubeClient, agent: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_hanging = asyncio.Event()

    async def hang(*arguments: object) -> None:
        is_hanging.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(client, "get", hang)
    agent.mount(OTHERS)
    async with agent.running():
        await api.until(is_hanging.is_set)
        agent.mount(OTHERS | {"token": "rotated"})
        await api.until(lambda: agent.copied("token") == "rotated")


async def test_rotation_is_followed_at_a_steady_pace_if_the_mount_omits_the_key(
    api: FakeKubeApi, client: KubeClient, tmp_path: Path
) -> None:
    agent = Reader(api, client, tmp_path, replace(FAST, rare_check=LONG))
    agent.mount(OTHERS)
    async with agent.running():
        await api.until(lambda: len(api.requests) > 20)  # a delay that doubles would by now be an hour
        api.create_secret(NAME, **OTHERS | {KEY: "rotated"})
        await api.until(lambda: agent.copied() == "rotated")


async def test_write_is_repeated_after_a_transient_failure(api: FakeKubeApi, agent: Reader) -> None:
    refuse_writes(api, 503)
    agent.mount(OTHERS)
    async with agent.running():
        await api.until(lambda: api.statuses("PATCH"))
        api.refuse = lambda request: None
        await api.until(agent.copied)
    assert agent.copied() == written(api)[KEY]


async def test_emptied_secret_gets_the_same_read_token(api: FakeKubeApi, agent: Reader) -> None:
    api.create_secret(NAME)
    agent.copy(OTHERS | {KEY: "r"})
    await agent.secret.obtain()
    assert written(api) == OTHERS | {KEY: "r"}


async def test_read_token_that_was_rotated_during_a_rollback_replaces_the_copy(agent: Reader) -> None:
    agent.copy(OTHERS | {KEY: "revoked"})
    agent.mount(OTHERS | {KEY: "new"})
    await agent.secret.obtain()
    assert agent.copied() == "new"


async def test_read_token_that_was_deleted_during_a_rollback_does_not_return(api: FakeKubeApi, agent: Reader) -> None:
    agent.copy(OTHERS | {KEY: "revoked"})
    agent.mount(OTHERS)
    async with agent.running():
        await api.until(lambda: agent.copied() not in (None, "revoked"))
    assert agent.copied() == written(api)[KEY] != "revoked"


async def test_deleting_the_key_replaces_the_read_token(api: FakeKubeApi, agent: Reader) -> None:
    agent.mount(OTHERS | {KEY: "revoked"})
    async with agent.running():
        await agent.reconciled(2)
        assert api.requests == []
        api.refuse = lambda request: 503
        agent.mount(OTHERS)
        await api.until(lambda: agent.copied() is None)
        api.refuse = lambda request: None
        await api.until(lambda: agent.copied() not in (None, "revoked"))
    assert agent.copied() == written(api)[KEY]


@pytest.mark.parametrize(("value", "copied"), [("\ufeff", None), ("r\nt", "r\nt")], ids=["unusable", "API token"])
async def test_wrong_read_token_causes_an_event_but_delays_nothing(
    api: FakeKubeApi, agent: Reader, value: str, copied: str | None
) -> None:
    api.create_secret(NAME, **OTHERS | {KEY: value})
    agent.copy(OTHERS | {KEY: "previous"})
    agent.mount(OTHERS | {KEY: value})
    async with agent.running():
        await api.until(lambda: api.events)
    [event] = api.events.values()
    assert KEY in event["message"]
    assert (agent.copied(), api.statuses("PATCH")) == (copied, [])
