import asyncio
import re
import socket
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftq_k8s.controllers.routing.label import LabelTimings
from raftq_k8s.kube.client import KEEP_ALIVE_S, KubeClient, KubeClientConfig, NotInCluster, create_api_socket
from raftq_k8s.kube.errors import (
    KubeConflict,
    KubeForbidden,
    KubeInvalid,
    KubeNotFound,
    KubeTimeout,
    KubeUnauthorized,
    KubeUnreachable,
)
from raftq_k8s.kube.resources import POD_METADATA, PODS, STATEFUL_SETS
from raftq_k8s.kube.timeouts import TimeLimits
from tests.support.kube.closed_port import closed_port
from tests.support.kube.fake_kube_api import FakeKubeApi


@pytest.fixture
async def api():
    async with FakeKubeApi() as fake:
        yield fake


@pytest.fixture
async def client(api):
    client = KubeClient(KubeClientConfig(api.url, "test"), first_limit_s=15.0)
    yield client
    await client.close()


@pytest.fixture
async def impatient_client(api):
    """For an API that does not respond."""
    client = KubeClient(KubeClientConfig(api.url, "test"), first_limit_s=0.5)
    yield client
    await client.close()


async def test_pods_are_listed_by_selector_as_metadata(api, client):
    api.create("raftq-0", role="leader")
    api.create("raftq-1")
    api.create("other", labels={"app": "other", "role": "leader"})

    listed = await client.list(POD_METADATA, labels="app=raftq,role=leader")

    assert [meta.name for meta in listed] == ["raftq-0"]
    assert "as=PartialObjectMetadataList" in api.accepts[-1]


async def test_list_without_pods_is_empty(api, client):
    assert await client.list(POD_METADATA, labels="app=raftq") == ()
    assert await client.list(PODS, labels="app=raftq") == ()


async def test_statefulset_is_read_with_its_range_of_pods(api, client):
    api.scale(3, start=5)
    spec = (await client.get(STATEFUL_SETS, "raftq")).spec
    assert (spec.replicas, spec.ordinals.start) == (3, 5)


async def test_ready_pods_are_listed_by_their_condition(api, client):
    for name, ready in (("raftq-0", "False"), ("raftq-1", "True"), ("raftq-2", "Unknown")):
        api.create(name)
        conditions = [{"type": "PodScheduled", "status": "True"}, {"type": "Ready", "status": ready, "reason": "x"}]
        api.pods[name]["status"] = {"phase": "Running", "conditions": conditions}
    api.create("raftq-3")

    pods = await client.list(PODS, labels="app=raftq")
    assert [pod.metadata.name for pod in pods if pod.is_ready] == ["raftq-1"]


async def test_access_review(api, client):
    api.allowed = {("patch", "pods", "raftq-0"), ("get", "statefulsets.apps", "raftq")}

    assert await client.is_allowed("patch", PODS, "raftq-0")
    assert await client.is_allowed("get", STATEFUL_SETS, "raftq")
    assert not await client.is_allowed("patch", PODS, "raftq-1")
    assert not await client.is_allowed("list", PODS)


async def test_patch_returns_the_new_state_of_the_pod(api, client):
    pod = api.create("raftq-0")
    patch = {"metadata": {"uid": pod["uid"], "resourceVersion": pod["resourceVersion"], "labels": {"role": "leader"}}}

    after = await client.patch(POD_METADATA, "raftq-0", patch)

    assert after.labels["role"] == "leader"
    assert after.resource_version != pod["resourceVersion"]
    with pytest.raises(KubeConflict):
        await client.patch(POD_METADATA, "raftq-0", patch)


@pytest.mark.parametrize(
    ("status", "error"),
    [
        (401, KubeUnauthorized),
        (403, KubeForbidden),
        (404, KubeNotFound),
        (409, KubeConflict),
        (422, KubeInvalid),
        (400, KubeInvalid),
    ]
    + [(status, KubeUnreachable) for status in (429, 500, 502, 503, 504)],
)
async def test_error_type_by_status(api, client, status, error):
    start = client.last_success
    api.refuse = lambda request: status
    with pytest.raises(error, match=str(status)):
        await client.get(POD_METADATA, "raftq-0")
    assert (client.last_success > start) == (status in (404, 409))


async def test_requests_are_counted_by_method_and_code(api, client):
    api.create("raftq-0")
    await client.get(POD_METADATA, "raftq-0")
    await client.patch(POD_METADATA, "raftq-0", {"metadata": {}})
    api.refuse = lambda request: 403
    with pytest.raises(KubeForbidden):
        await client.get(POD_METADATA, "raftq-0")
    client.time_limits = TimeLimits(0.1)
    api.freeze()
    with pytest.raises(KubeUnreachable):
        await client.patch(POD_METADATA, "raftq-0", {"metadata": {}})
    assert client.requests == {("GET", "200"): 1, ("PATCH", "200"): 1, ("GET", "403"): 1, ("PATCH", "none"): 1}


@pytest.mark.slow
async def test_read_that_timed_out_is_repeated_once_with_more_time(api, impatient_client):
    api.freeze()
    with pytest.raises(KubeTimeout):
        await impatient_client.get(POD_METADATA, "raftq-0")
    assert impatient_client.requests == {("GET", "none"): 2}
    with pytest.raises(KubeTimeout):
        await impatient_client.get(POD_METADATA, "raftq-0")
    assert impatient_client.requests == {("GET", "none"): 3}


async def test_slow_api_gets_the_time_that_it_needs(api, impatient_client):
    """It responds as soon as it has seen a second attempt."""
    api.create("raftq-0")
    api.freeze()
    read = asyncio.create_task(impatient_client.get(POD_METADATA, "raftq-0"))
    await api.until(lambda: len(api.accepts) == 2)
    api.thaw()
    assert (await read).name == "raftq-0"


async def test_write_that_timed_out_is_not_repeated(api, impatient_client):
    api.freeze()
    with pytest.raises(KubeTimeout):
        await impatient_client.patch(POD_METADATA, "raftq-0", {"metadata": {}})
    assert impatient_client.requests == {("PATCH", "none"): 1}


async def test_error_has_the_delay_that_the_api_asks_for(api, client):
    api.refuse = lambda request: 429
    api.retry_after = "3"
    with pytest.raises(KubeUnreachable) as caught:
        await client.get(POD_METADATA, "raftq-0")
    assert caught.value.retry_after_s == 3.0


async def test_unreachable_api(api):
    with closed_port() as port:
        closed = KubeClient(KubeClientConfig(f"http://127.0.0.1:{port}", "test"))
        with pytest.raises(KubeUnreachable):
            await closed.get(POD_METADATA, "raftq-0")
    await closed.close()


async def test_response_that_is_not_a_pod_is_an_error(api, client):
    start = client.last_success
    api.pods["raftq-0"] = {"hello": "from a captive portal"}
    with pytest.raises(KubeUnreachable, match="`metadata`"):
        await client.get(POD_METADATA, "raftq-0")
    assert client.last_success == start


@pytest.mark.parametrize(("status", "error"), [(200, KubeUnreachable), (403, KubeForbidden), (502, KubeUnreachable)])
async def test_response_with_invalid_utf8_is_an_error(api, client, monkeypatch, status, error):
    async def respond(*_):
        return SimpleNamespace(
            status=status, body=b'{"message":"\xff\xfe","metadata":{"name":"\xff"}}', retry_after_s=0
        )

    monkeypatch.setattr(client, "_send", respond)
    with pytest.raises(error):
        await client.get(POD_METADATA, "raftq-0")


@pytest.mark.parametrize("content", [b"\xff\xfe\0tok", b"tok\nen", b"tok\x7fen", b"tok en"])
async def test_invalid_token_file_is_not_sent(api, tmp_path: Path, content):
    token = tmp_path / "token"
    token.write_bytes(content)
    client = KubeClient(KubeClientConfig(api.url, "test", token))
    for _ in range(2):  # what was read once is not taken for good the next time
        with pytest.raises(KubeUnauthorized, match=re.escape(str(token))):
            await client.get(POD_METADATA, "raftq-0")
    assert api.tokens == []
    token.write_text("good\n")
    api.create("raftq-0")
    await client.get(POD_METADATA, "raftq-0")
    await client.close()


@pytest.mark.parametrize("content", [None, b"", b"no certificate", b"\xff\0"])
async def test_missing_ca_certificates_are_an_error(tmp_path: Path, content):
    authority = tmp_path / "ca.crt"
    if content is not None:
        authority.write_bytes(content)
    with pytest.raises(NotInCluster, match=re.escape(str(authority))):
        KubeClient(KubeClientConfig("https://127.0.0.1:1", "test", authority=authority))


async def test_token_is_reloaded_when_replaced_or_rejected(api, tmp_path: Path):
    token = tmp_path / "token"
    token.write_text("first\n")
    client = KubeClient(KubeClientConfig(api.url, "test", token))
    api.create("raftq-0")
    await client.get(POD_METADATA, "raftq-0")

    replaced = tmp_path / "replaced"
    replaced.write_text("second")
    replaced.rename(token)  # as the kubelet does
    await client.get(POD_METADATA, "raftq-0")
    assert api.tokens == ["Bearer first", "Bearer second"]

    api.refuse = lambda request: 401 if len(api.tokens) == 3 else None
    await client.get(POD_METADATA, "raftq-0")
    assert len(api.tokens) == 4
    token.unlink()
    with pytest.raises(KubeUnauthorized, match=re.escape(str(token))):
        await client.get(POD_METADATA, "raftq-0")
    await client.close()


def test_credentials_are_read_from_the_service_account(tmp_path: Path):
    (tmp_path / "namespace").write_text("here\n")
    environment = {"KUBERNETES_SERVICE_HOST": "fd00::1", "KUBERNETES_SERVICE_PORT": "6443"}
    config = KubeClientConfig.in_cluster(tmp_path, environment)
    assert config == KubeClientConfig("https://[fd00::1]:6443", "here", tmp_path / "token", tmp_path / "ca.crt")

    with pytest.raises(NotInCluster, match="KUBERNETES_SERVICE_HOST"):
        KubeClientConfig.in_cluster(tmp_path, {})
    with pytest.raises(NotInCluster, match="nowhere/namespace"):
        KubeClientConfig.in_cluster(tmp_path / "nowhere", environment)
    (tmp_path / "namespace").write_bytes(b"\xff")
    with pytest.raises(NotInCluster, match="0xff"):
        KubeClientConfig.in_cluster(tmp_path, environment)


async def test_timeout_of_the_caller_at_the_same_moment_is_not_lost(api, impatient_client):
    """A busy machine handles both timers in one turn of the event loop."""
    api.freeze()

    async def retry():
        for _ in range(3):
            with suppress(KubeUnreachable):
                await impatient_client.get(POD_METADATA, "raftq-0")

    asyncio.get_running_loop().call_later(0.4, time.sleep, 0.3)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(retry(), 0.5)


def test_connections_outlast_the_time_between_two_checks_but_not_the_api_server():
    assert LabelTimings().check < KEEP_ALIVE_S < 90


def test_kernel_finds_dead_idle_connections_before_they_are_used_again():
    with create_api_socket((socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", 0))) as sock:
        idle, interval, count = (
            sock.getsockopt(socket.IPPROTO_TCP, option)
            for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
        )
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert idle + interval * count < LabelTimings().check
