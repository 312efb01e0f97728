"""Bytes and the ends of streams are passed on as they happened."""

import asyncio
import random
import socket

import pytest

from raftq_k8s.proxy import relay
from raftq_k8s.proxy.idle_rules import Phase
from tests.support.proxy_scene import NEVER_S, A, fill, play, read_to_end, reset, scenario
from tests.support.waiting import until


@scenario()
async def test_either_side_can_answer_after_a_half_close(scene):
    data = random.Random(0).randbytes(300_000)
    for first in (0, 2):
        ends = await scene.connect_to(A)
        for writer, reader in (ends[first + 1], ends[2 - first]), (ends[3 - first], ends[first]):
            writer.write(data)
            writer.write_eof()
            assert await reader.read() == data
        await until(lambda: scene.slots.open == 0)


@scenario()
async def test_receiver_that_stops_reading_loses_nothing(scene):
    client, application = await scene.connect_sockets()
    for sender, receiver in (application, client), (client, application):
        sent = await fill(sender)
        sender.shutdown(socket.SHUT_WR)
        assert await read_to_end(receiver) == (sent, False)


@scenario()
async def test_reset_follows_the_last_bytes_as_a_reset(scene):
    for side in (0, 1):
        ends = await scene.connect_sockets()
        ends[side].send(b"row 1 of 2")
        reset(ends[side])
        assert await read_to_end(ends[1 - side]) == (b"row 1 of 2", True)


@scenario()
async def test_early_response_reaches_a_client_that_is_still_sending(scene):
    client, application = await scene.connect_sockets()
    await fill(client)
    application.send(b"413")
    application.close()  # with unread bytes, this is a reset
    assert await read_to_end(client) == (b"413", True)


@scenario()
async def test_reset_that_a_write_has_noticed_is_not_taken_for_an_orderly_end(scene):
    client, application = await scene.connect_sockets()
    client.send(b"more")
    application.send(b"413")
    reset(application)
    assert await read_to_end(client) == (b"413", True)


def test_client_can_finish_its_upload_before_it_reads_an_early_response(monkeypatch):
    monkeypatch.setattr(relay, "RESET_DELAY_S", NEVER_S)

    async def steps(scene):
        client, application = await scene.connect_sockets()
        application.send(b"413")
        reset(application)
        await asyncio.get_running_loop().sock_sendall(client, bytes(8 << 20))
        assert client.recv(10) == b"413"

    play(steps)


@scenario(["linux"])
async def test_complete_response_stays_complete_if_a_reset_follows_it(scene):
    client, application = await scene.connect_sockets()
    client.send(b"more")
    application.send(b"413")
    application.shutdown(socket.SHUT_WR)
    reset(application)
    assert await read_to_end(client) == (b"413", False)


def test_reset_waits_for_a_slow_client_to_get_the_last_bytes(monkeypatch):
    monkeypatch.setattr(relay, "RESET_DELAY_S", 0)

    async def steps(scene):
        client, application = await scene.connect_sockets()
        (connection,), sent = scene.slots.relays, b""
        while not relay.has_unsent_bytes(connection._client.socket):
            scene.stay_silent(0)
            sent += bytes(application.send(bytes(4000)))
            await until(lambda: connection.silent_s is None, every_s=0)
        reset(application)
        await until(lambda: connection.phase is Phase.LEADER_FAILED)
        await asyncio.sleep(0.01)  # time for a premature reset
        assert await read_to_end(client) == (sent, True)

    play(steps)


@scenario(["linux"])
async def test_reset_after_a_half_close_frees_the_connection(scene):
    client, application = await scene.connect_sockets()
    client.shutdown(socket.SHUT_WR)
    assert await read_to_end(application) == (b"", False)
    reset(client)
    await until(lambda: scene.slots.open == 0)
    with pytest.raises(ConnectionError):
        application.send(b"x")


@scenario(["linux"])
async def test_reset_of_a_client_does_not_wait_for_an_application_that_does_not_read(scene):
    client, _ = await scene.connect_sockets()
    await fill(client)
    reset(client)
    await until(lambda: scene.slots.open == 0)


@scenario()
async def test_both_sockets_use_keep_alive_and_send_without_delay(scene):
    await scene.connect_sockets()
    (connection,) = scene.slots.relays
    for end in connection._client, connection._leader:
        assert end.socket.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert end.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


@scenario(["linux"])
async def test_keep_alive_probes_for_more_than_a_minute_before_it_gives_up(scene):
    await scene.connect_sockets()
    (connection,) = scene.slots.relays
    for end in connection._client, connection._leader:
        probes = end.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT)
        assert (probes - 1) * end.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL) > 60
