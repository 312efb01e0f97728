"""An agent with a fake Kubernetes API: the label of its pod at the start, after an election and at the end."""

import asyncio
import gc
import logging
from base64 import b64decode
from copy import replace

import pytest
from aiohttp import ClientSession

from raftq_k8s.agent import agent as agent_module
from raftq_k8s.agent import operator_setup
from raftq_k8s.agent.agent import Agent
from raftq_k8s.agent.process import MemberLogFilter
from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.config.resolve import resolve
from raftq_k8s.config.settings import AgentConfig, ConfigError
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.waiting import until

POD = "raftq-0"
CONFIG_MAP = "raftq-bootstrap"


@pytest.fixture
async def api(monkeypatch):
    """Has a pod with the label that a previous process left."""
    async with FakeKubeApi() as api:
        api.create(POD, role="leader")
        api.create_config_map(CONFIG_MAP)
        monkeypatch.setattr(
            operator_setup, "create_client", lambda resolved: KubeClient(KubeClientConfig(api.url, "test"))
        )
        yield api


@pytest.fixture
def config(tmp_path, api):
    raft_port, http_port = free_ports(2)
    return AgentConfig(
        name=POD,
        peers=f"{POD}=127.0.0.1:{raft_port}",
        data=str(tmp_path),
        raft_host="127.0.0.1",
        raft_port=raft_port,
        http_host="127.0.0.1",
        http_port=http_port,
        kubernetes="on",
        pod_selector="app=raftq",
        pod_uid=api.pods[POD]["metadata"]["uid"],
        endpoint_settle_ms=0,
    )


@pytest.fixture
async def agent(config):
    agent = Agent(resolve(config))
    yield agent
    await agent.close()


@pytest.fixture
async def agent_with_application(config):
    """Its application reports over HTTP. The previous one may run for two seconds."""
    options = {"application_status_source": "put", "application_stop_timeout_ms": 2000.0}
    agent = Agent(resolve(replace(config, **options)))
    yield agent
    await agent.close()


@pytest.mark.parametrize(
    "invalid",
    [
        {"application_status_source": "put", "application_stop_timeout_ms": 100.0},
        {"application_health_check": "nothing"},
        {"token_file": "/nowhere/token"},
    ],
    ids=lambda invalid: next(reversed(invalid)),
)
async def test_invalid_setting_leaves_no_open_session(config, caplog, invalid):
    """The message about the setting is the last line of the log."""
    with pytest.raises(ConfigError):
        Agent(resolve(replace(config, **invalid)))
    gc.collect()
    assert caplog.messages == []


async def test_agent_replaces_an_old_label_by_its_own_and_removes_it_at_the_end(agent, api):
    await agent.start(MemberLogFilter(POD))
    assert api.history[1] == frozenset(), "removed before Raft starts"
    await api.until(lambda: api.role(POD) == "leader", 20)
    assert api.term(POD) == "1"
    await agent.drain_and_close_http("end of the test")
    assert api.role(POD) != "leader"


async def test_watch_shows_a_changed_label_and_the_deletion_of_the_pod(agent, api):
    """Without it the agent reads the pods every 30 s."""
    await agent.start(MemberLogFilter(POD))
    await api.until(lambda: api.role(POD) == "leader" and api.watches, 20)
    api.touch(POD, labels={"role": "follower"})
    await api.until(lambda: api.role(POD) == "leader", 20)
    api.condemn(POD)
    await api.until(lambda: api.role(POD) != "leader", 20)


async def test_leader_writes_its_address_and_removes_it_at_the_end(config, api):
    direct = {"direct_route": "raftq-leader-direct", "pod_ips": "10.0.0.1", "namespace": "test"}
    agent = Agent(resolve(replace(config, **direct)))
    await agent.start(MemberLogFilter(POD))
    await api.until(lambda: addresses(api) == ["10.0.0.1"])
    await agent.drain_and_close_http("end of the test")
    assert addresses(api) == []
    await agent.close()


def addresses(api):
    found = api.slices.get("raftq-leader-direct-ipv4", {}).get("endpoints") or []
    return [address for endpoint in found for address in endpoint["addresses"]]


@pytest.mark.slow
async def test_frozen_api_delays_the_bootstrap_but_neither_start_nor_shutdown(agent, api):
    log_filter = MemberLogFilter(POD)
    api.freeze()
    async with asyncio.timeout(15):
        await agent.start(log_filter)
    await asyncio.sleep(1.6)  # a single member would have elected itself in half of that
    assert role(log_filter) == "follower"
    api.thaw()
    await api.until(lambda: role(log_filter) == "leader", 20)
    api.freeze()
    async with asyncio.timeout(15):
        await agent.drain_and_close_http("end of the test")


def role(log_filter):
    record = logging.makeLogRecord({})
    log_filter.filter(record)
    return record.role


async def test_label_waits_for_the_application_and_goes_when_it_is_told_to_stop(agent_with_application, config, api):
    agent = agent_with_application
    await agent.start(MemberLogFilter(POD))
    async with ClientSession(f"http://127.0.0.1:{config.http_port}") as http:

        async def application():
            async with http.get("/v1/application") as response:
                return await response.json()

        async def report(state, term):
            async with http.put("/v1/application", json={"state": state, "term": term}) as response:
                assert response.status == 200

        async def is_starting():
            return (await application())["state"] == "starting"

        await until(is_starting, "the application to be started", every_s=0.05)
        found = await application()
        assert not api.labelled()
        await report("promoted", found["term"])
        await api.until(lambda: api.labelled() == {POD})
        shutdown = asyncio.create_task(agent.drain_and_close_http("end of the test"))
        await api.until(lambda: not api.labelled())
        found = await application()
        assert found["state"] == "stopping", "the label goes before the application has stopped"
        await report("stopped", found["term"])
        await shutdown


async def test_error_of_a_part_ends_the_agent(agent, monkeypatch):
    async def crash(_):
        raise RuntimeError("a bug in discovery")

    monkeypatch.setattr(agent_module.DiscoveryPoller, "run", crash)
    await agent.start(MemberLogFilter(POD))
    async with asyncio.timeout(60):
        with pytest.raises(RuntimeError, match="a bug in discovery"):
            await agent.wait_failed()


async def test_changes_need_the_token_that_the_first_agent_wrote_to_the_secret(config, api, tmp_path):
    api.create_secret("raftq-auth")
    files = {"token_file": str(tmp_path / "raftq.token"), "peer_secret_file": str(tmp_path / "raftq.secret")}
    resolved = resolve(replace(config, auth_secret=str(tmp_path / "mount"), **files))
    await operator_setup.obtain_auth_secret(resolved)
    agent = Agent(resolved)
    try:
        await agent.start(MemberLogFilter(POD))
        await api.until(lambda: api.role(POD) == "leader", 20)
        token = b64decode(api.secrets["raftq-auth"]["data"]["token"]).decode()
        async with ClientSession(f"http://127.0.0.1:{config.http_port}") as http:
            async with http.put("/v1/data/a", json=1) as response:
                assert response.status == 401
            async with http.put("/v1/data/a", json=1, headers={"Authorization": f"Bearer {token}"}) as response:
                assert response.status == 201
    finally:
        await agent.close()


async def test_agent_moves_its_copies_off_the_volume_and_into_a_secret_of_another_name(config, api, tmp_path):
    api.create_secret("other")
    (memory := tmp_path / "memory").mkdir()
    (mount := tmp_path / "mount").mkdir()
    for key in ("secret", "token"):
        (tmp_path / f"raftq.{key}").write_text(f"the old value of {key}")
    files = {"token_file": str(memory / "raftq.token"), "peer_secret_file": str(memory / "raftq.secret")}
    moved = {"auth_secret": str(mount), "auth_secret_name": "other", "auth_copies": str(memory)}
    resolved = resolve(replace(config, **moved, **files))
    await operator_setup.obtain_auth_secret(resolved)
    for key, value in api.secrets["other"]["data"].items():
        (mount / key).write_bytes(b64decode(value))
    agent = Agent(resolved)
    try:
        await agent.start(MemberLogFilter(POD))
        await api.until(lambda: not any((tmp_path / f"raftq.{key}").exists() for key in ("secret", "token")))
        assert (memory / "raftq.token").read_text() == "the old value of token"
    finally:
        await agent.close()


async def test_agent_starts_with_the_admin_and_metrics_tokens_that_it_has_just_generated(config, api, tmp_path):
    api.create_secret("raftq-auth")
    files = {
        f"{key.replace('-', '_')}_file": str(tmp_path / f"raftq.{key}")
        for key in ("token", "admin-token", "metrics-token")
    }
    resolved = resolve(replace(config, auth_secret=str(tmp_path / "mount"), **files))
    await operator_setup.obtain_auth_secret(resolved)
    agent = Agent(resolved)
    try:
        await agent.start(MemberLogFilter(POD))
        async with ClientSession(f"http://127.0.0.1:{config.http_port}") as http:
            for path, key in ("/metrics", "metrics-token"), ("/v1/diagnostics", "admin-token"):
                for sent, status in ("token", 403), (key, 200):
                    token = b64decode(api.secrets["raftq-auth"]["data"][sent]).decode()
                    async with http.get(path, headers={"Authorization": f"Bearer {token}"}) as response:
                        assert response.status == status
    finally:
        await agent.close()
