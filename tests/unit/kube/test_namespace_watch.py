"""kopf in its thread, with a fake Kubernetes API that ends watches, fails and forgets changes."""

import asyncio
import contextlib
import json
import threading
from unittest.mock import Mock

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from raftq_k8s.agent.process import _json_formatter
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.namespace_watch import NamespaceWatch, forward_events
from raftq_k8s.kube.resources import PODS
from tests.support.kube.cluster_authority import ClusterAuthority
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.logged import logged


@pytest.fixture(autouse=True)
def short_delays(monkeypatch):
    monkeypatch.setattr("raftq_k8s.kube.namespace_watch._REQUEST_DELAYS_S", (0.01,))
    monkeypatch.setattr("raftq_k8s.kube.namespace_watch._AUTHORITY_CHECK_S", 0.01)


@pytest.fixture
async def api():
    async with FakeKubeApi() as fake:
        fake.create("raftq-0", role="leader")
        fake.create("other", labels={"app": "other"})
        yield fake


@contextlib.asynccontextmanager
async def watching(config):
    """Events of a running watch: name of the pod, and its role; `None` if it was deleted."""
    shown = []

    def on_event(pod, deleted):
        shown.append((pod.metadata.name, None if deleted else pod.metadata.labels.get("role")))

    client = KubeClient(config)
    watch = NamespaceWatch(client, [PODS], forward_events([PODS], on_event), labels="app=raftq", first_restart_s=0.05)
    task = asyncio.create_task(watch.run())
    yield shown
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task
    await client.close()
    for thread in threading.enumerate():
        if thread.name == "watch-test":
            thread.join(30.0)
            assert not thread.is_alive()


@pytest.fixture
async def shown(api):
    async with watching(KubeClientConfig(api.url, "test")) as shown:
        yield shown


async def test_existing_and_changed_and_deleted_pods_are_shown(api, shown):
    await api.until(lambda: api.watches)
    api.create("raftq-1")
    await api.until(lambda: ("raftq-1", None) in shown)
    api.touch("raftq-0", labels={"role": "follower"})
    await api.until(lambda: ("raftq-0", "follower") in shown)
    api.delete("raftq-0")
    await api.until(lambda: shown[-1] == ("raftq-0", None))
    assert shown[0] == ("raftq-0", "leader")
    assert "other" not in dict(shown)
    assert api.patches == []


@pytest.mark.parametrize("status", [None, 410, 500])
async def test_watch_goes_on_after_it_was_ended(api, shown, status):
    await api.until(lambda: api.watches)
    api.end_watches(status)
    await api.until(lambda: api.watches)
    api.create("raftq-1", role="follower")
    await api.until(lambda: ("raftq-1", "follower") in shown)


@pytest.mark.parametrize("status", [403, 503])
async def test_missing_right_or_outage_is_reported_once_and_ends(api, shown, caplog, status):
    api.refuse = lambda request: status if request.path.endswith("pods") else None
    await api.until(lambda: caplog.records)
    refused = api.statuses("GET").count(status)
    await api.until(lambda: api.statuses("GET").count(status) > refused + 3)
    (warning,) = caplog.messages
    assert logged(caplog, "kube.namespace_watch") == [warning]
    assert "pods" in warning
    assert "test" in warning
    api.refuse = lambda request: None
    await api.until(lambda: shown)


async def test_exception_of_a_handler_is_logged_and_the_watch_goes_on(api, shown, caplog, monkeypatch):
    error = ValueError()
    await api.until(lambda: api.watches and shown)
    with monkeypatch.context() as patch:
        patch.setattr("raftq_k8s.kube.namespace_watch.go_json.convert", Mock(side_effect=error))
        api.create("raftq-1")
        await api.until(lambda: caplog.records)
    api.create("raftq-2")
    await api.until(lambda: ("raftq-2", None) in shown)
    (record,) = caplog.records
    assert record.exc_info[1] is error
    assert "ValueError" in json.loads(_json_formatter().format(record))["exc_info"]


async def test_only_pods_of_the_namespace_are_read(api, shown):
    await api.until(lambda: api.watches)
    assert {name for _, name, _ in api.requests} <= {"api", "v1", "apis", "pods"}


async def test_new_authority_of_the_api_is_trusted(server_tls, tmp_path):
    """Neither has the extensions that Python demands by default."""
    old, new = ClusterAuthority(), ClusterAuthority()
    trusted = tmp_path / "ca.crt"
    trusted.write_bytes(old.pem)
    old.issue(server_tls, tmp_path)
    async with FakeKubeApi(server_tls) as api, watching(KubeClientConfig(api.url, "test", authority=trusted)) as shown:
        api.create("raftq-0")
        await api.until(lambda: ("raftq-0", None) in shown)
        new.issue(server_tls, tmp_path)
        api.close_connections()
        new.replace(trusted)
        api.create("raftq-1")
        await api.until(lambda: ("raftq-1", None) in shown)


@pytest.mark.slow
async def test_rejected_token_is_reported_until_it_is_replaced(api, tmp_path, caplog):
    token = tmp_path / "token"
    token.write_text("expired")
    api.refuse = lambda request: 401 if request.headers["Authorization"] == "Bearer expired" else None
    async with watching(KubeClientConfig(api.url, "test", token)) as shown:
        await api.until(lambda: logged(caplog, "kube.namespace_watch"))
        token.write_text("new")
        await api.until(lambda: shown)
    assert set(api.tokens) == {"Bearer expired", "Bearer new"}


async def test_next_watch_sends_the_new_token_although_the_old_one_is_still_accepted(api, tmp_path):
    token = tmp_path / "token"
    token.write_text("old")
    async with watching(KubeClientConfig(api.url, "test", token)):
        await api.until(lambda: api.watches)
        token.write_text("new")
        sent = len(api.tokens)
        api.end_watches(None)
        await api.until(lambda: api.tokens[sent:])
    assert set(api.tokens[sent:]) == {"Bearer new"}


async def test_token_does_not_follow_a_redirect_to_another_origin(api, tmp_path):
    token = tmp_path / "token"
    token.write_text("secret")
    received = set()

    async def redirect(request):
        received.add(request.headers.get("Authorization"))
        return web.Response(status=302, headers={"Location": f"{api.url}{request.rel_url}"})

    async with RawTestServer(redirect) as first, watching(KubeClientConfig(str(first.make_url("")), "test", token)):
        await api.until(lambda: api.watches)
    assert received == {"Bearer secret"}
    assert not any(api.tokens)


@pytest.mark.parametrize("status", [429, 503])
async def test_watch_waits_as_a_busy_api_asks(api, overload, status):
    overload.begin("GET", "pods", status=status)
    api.retry_after = "1"
    async with watching(KubeClientConfig(api.url, "test")) as shown:
        assert await overload.is_obeyed()
        await api.until(lambda: shown)
