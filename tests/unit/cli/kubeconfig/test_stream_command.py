"""`RemoteClient.stream_command`, against a WebSocket server that speaks the protocol of `pods/exec`."""

import asyncio
import json
from contextlib import aclosing, asynccontextmanager

import pytest
from aiohttp import WSMsgType, web
from aiohttp.test_utils import RawTestServer

from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.kubeconfig.kubeconfig import ClusterOptions
from raftq_k8s.kube.errors import KubeError, KubeUnreachable, KubeUpgradeRefused
from tests.support import timeouts
from tests.support.cli.fake_pods_api import kubeconfig

SUCCESS = b"\3" + json.dumps({"status": "Success"}).encode()
FAILURE = b"\3" + json.dumps({"status": "Failure", "message": "exit code 137"}).encode()


@pytest.fixture
def running(tmp_path):
    """Return a context manager that yields the output of a command, in whose place `program` runs.

    A number in place of `program` is the status with which the server refuses the WebSocket.
    """

    @asynccontextmanager
    async def start(program, feed=(), silence_s=timeouts.CONDITION_S):
        async def respond(request):
            if isinstance(program, int):
                return web.Response(status=program)
            channels = web.WebSocketResponse(protocols=["v4.channel.k8s.io"], autoping=False)
            await channels.prepare(request)
            await program(request, channels)
            return channels

        async with RawTestServer(respond) as server:
            (tmp_path / "config").write_text(kubeconfig(server.port, {"token": "mine"}))
            api = RemoteClient(ClusterOptions(kubeconfig=str(tmp_path / "config")))
            async with api, aclosing(api.stream_command("m-0", "volume", ["cat", "a b"], feed, silence_s)) as output:
                yield output

    return start


def sending(*messages):
    async def program(request, channels):
        for each in messages:
            await channels.send_bytes(each)

    return program


async def read(output):
    return b"".join([each async for each in output])


async def test_input_reaches_the_command_and_only_its_standard_output_returns(running):
    async def echo(request, channels):
        requests.append(request)
        for _ in feed:
            received = await channels.receive_bytes()
            await sending(b"\2warning", b"\1" + received.removeprefix(b"\0"))(request, channels)
        await sending(SUCCESS[:5], b"\3" + SUCCESS[5:])(request, channels)

    requests, feed = [], [b"\1first", bytes(range(256)) * 256]
    async with running(echo, feed) as output:
        assert await read(output) == b"".join(feed)
    [request] = requests
    assert (request.path, request.headers["Authorization"]) == ("/api/v1/namespaces/shop/pods/m-0/exec", "Bearer mine")
    assert (request.query["container"], request.query.getall("command")) == ("volume", ["cat", "a b"])
    assert [request.query[each] for each in ("stdin", "stdout", "stderr")] == ["true"] * 3


async def test_output_arrives_before_the_command_exits_and_closing_it_ends_the_input(running):
    async def linger(request, channels):
        await channels.send_bytes(b"\1reply")
        await channels.receive()
        ended.set()

    ended = asyncio.Event()
    async with running(linger) as output:
        assert await anext(output) == b"reply"
        assert not ended.is_set()
        await output.aclose()
        await asyncio.wait_for(ended.wait(), timeouts.CONDITION_S)


@pytest.mark.parametrize(
    ("errors", "cause"),
    [([], "exit code 137"), ([b"\2" + b"Traceback\n" * 1000, b"\2Memory", b"\2Error \xff\n"], "MemoryError \ufffd")],
)
async def test_failure_names_the_last_error_after_the_output(running, errors, cause):
    async with running(sending(b"\1half", *errors, FAILURE)) as output:
        assert await anext(output) == b"half"
        with pytest.raises(KubeError, match=f"m-0.*: {cause}$") as raised:
            await read(output)
    assert not isinstance(raised.value, KubeUnreachable)


async def test_command_that_exits_without_reading_its_input_fails(running):
    async with running(sending(FAILURE), (bytes(1 << 16) for _ in range(200))) as output:
        with pytest.raises(KubeError):
            await read(output)


@pytest.mark.parametrize("last", [b"\1more", SUCCESS[:5]], ids=["no status", "half a status"])
async def test_connection_that_closes_without_an_exit_status_is_no_success(running, last):
    async with running(sending(b"\1half", last)) as output:
        with pytest.raises(KubeUnreachable):
            await read(output)


async def test_silent_command_times_out(running):
    async with running(lambda request, channels: channels.receive(), silence_s=0.01) as output:
        with pytest.raises(KubeUnreachable, match=r"0\.01 s"):
            await read(output)


async def test_quiet_command_is_pinged_and_survives_missing_pongs(running, monkeypatch):
    async def count_pings(request, channels):
        for _ in range(5):
            assert (await channels.receive()).type is WSMsgType.PING
        await sending(b"\1done", SUCCESS)(request, channels)

    monkeypatch.setattr("raftq_k8s.cli.kubeconfig.client._PING_INTERVAL_S", 0.01)
    async with running(count_pings) as output:
        assert await read(output) == b"done"


async def test_pongs_do_not_keep_a_silent_command_from_timing_out(running, monkeypatch):
    async def answer_pings(request, channels):
        async for message in channels:
            await channels.pong(message.data)

    monkeypatch.setattr("raftq_k8s.cli.kubeconfig.client._PING_INTERVAL_S", 0.001)
    async with asyncio.timeout(timeouts.CONDITION_S), running(answer_pings, silence_s=0.2) as output:
        with pytest.raises(KubeUnreachable, match=r"0\.2 s"):
            await read(output)


@pytest.mark.parametrize(
    ("status", "is_refusal"),
    [(200, True), (400, True), (403, True), (422, True), (404, False), (500, False), (502, False)],
)
async def test_failed_handshake_names_the_status_and_says_whether_exec_is_refused(running, status, is_refusal):
    async with running(status) as output:
        with pytest.raises(KubeUnreachable, match=str(status)) as raised:
            await read(output)
    assert isinstance(raised.value, KubeUpgradeRefused) == is_refusal
