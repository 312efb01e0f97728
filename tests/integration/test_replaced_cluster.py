"""An agent with a fake Kubernetes API, whose ConfigMap lists the agent's cluster as replaced by a recovery."""

import asyncio
import contextlib
import json
import shlex
from copy import replace
from functools import partial

import pytest
from aiohttp import ClientSession

from raftq_k8s.agent.agent import Agent
from raftq_k8s.agent.process import MemberLogFilter
from raftq_k8s.client.http import HttpTransport
from raftq_k8s.config.resolve import resolve
from raftq_k8s.controllers.bootstrap.controller import BootstrapController, BootstrapTimings
from raftq_k8s.proxy.leader_watch import LeaderWatch
from tests.integration.test_agent_label import CONFIG_MAP, POD, api, config  # noqa: F401
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def frequent_reads(monkeypatch):
    timings = BootstrapTimings(upkeep=0.02, lookup=0.05, check=0.05)
    monkeypatch.setitem(BootstrapController.__init__.__kwdefaults__, "timings", timings)


@pytest.fixture
async def http(config):  # noqa: F811
    async with ClientSession(f"http://127.0.0.1:{config.http_port}") as session:
        yield session


@contextlib.asynccontextmanager
async def running(settings):
    agent = Agent(resolve(settings))
    try:
        await agent.start(MemberLogFilter(POD))
        yield
    finally:
        await agent.close_http()
        await agent.close()


async def ask(http, path, method="GET", body=None):
    """Return the JSON response, the kind of problem, or the status of another successful response."""
    async with http.request(method, path, json=body) as response:
        if not response.ok:
            return (await response.json(content_type=None))["type"].rpartition(":")[2]
        return await response.json() if response.content_type == "application/json" else response.status


def record_recovery(kube):
    old = kube.config_maps[CONFIG_MAP]["data"]["cluster"]
    record = '{"members":{"raftq-7":"volume"},"firstTerm":1003}'
    kube.create_config_map(CONFIG_MAP, cluster="new", record=record, **{"recovered-from": old})


async def take_the_way_back(kube, http):
    patch = json.loads(shlex.split((await ask(http, "/v1/status"))["waiting_for"].rpartition("--patch")[2])[0])
    data = kube.config_maps[CONFIG_MAP]["data"] | patch["data"]
    kube.create_config_map(CONFIG_MAP, **{key: value for key, value in data.items() if value is not None})


async def test_restarted_member_refuses_its_first_request_and_serves_after_the_way_back(api, config, http, monkeypatch):  # noqa: F811
    async with running(config):
        await api.until(api.labelled, 20)
        await ask(http, "/v1/data/a", "PUT", 1)
    record_recovery(api)
    may_read = asyncio.Event()
    read = BootstrapController._read

    async def read_later(controller):
        await may_read.wait()
        return await read(controller)

    monkeypatch.setattr(BootstrapController, "_read", read_later)
    async with running(config):
        assert await ask(http, "/v1/data/a") == "cluster-replaced", "only the read before the start has happened"

        async def can_back_up():
            return await ask(http, "/v1/snapshot?consistency=local") == 200

        await until(can_back_up, "a local backup", every_s=0.05)
        assert (await ask(http, "/v1/status"))["established"] is False
        assert not api.labelled()
        may_read.set()
        await take_the_way_back(api, http)
        await api.until(api.labelled, 20)
        assert await ask(http, "/v1/data/a") == 1


async def test_running_leader_loses_its_label_its_proxy_and_its_application(api, config, http):  # noqa: F811
    async def application_is(state):
        return (await ask(http, "/v1/application"))["state"] == state

    async def confirm(asked, state):
        await until(partial(application_is, asked), f"the application to be {asked}", every_s=0.05)
        term = (await ask(http, "/v1/application"))["term"]
        await ask(http, "/v1/application", "PUT", {"state": state, "term": term})

    destinations = [None]
    with_application = {"application_status_source": "put", "application_stop_timeout_ms": 2000.0}
    async with running(replace(config, **with_application)), HttpTransport() as transport:
        watch = LeaderWatch(transport, [f"http://127.0.0.1:{config.http_port}"], print, needs_confirmation=True)
        proxy = asyncio.create_task(watch.run(destinations.append))
        try:
            await confirm("starting", "promoted")
            await api.until(lambda: api.labelled() and destinations[-1], 20)
            record_recovery(api)
            await api.until(lambda: not api.labelled() and destinations[-1] is None, 20)
            await confirm("stopping", "stopped")
            assert await ask(http, "/v1/leader") == "cluster-replaced"
            await take_the_way_back(api, http)
            await confirm("starting", "promoted")
            await api.until(lambda: api.labelled() and destinations[-1], 20)
        finally:
            proxy.cancel()
            await asyncio.gather(proxy, return_exceptions=True)
