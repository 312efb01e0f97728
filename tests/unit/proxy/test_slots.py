"""Which silent connections the proxy closes, below its limit and at it."""

import socket

from raftq_k8s.proxy.forwarder import DropReason
from raftq_k8s.proxy.idle_rules import ABANDONED_S, Phase
from tests.support.proxy_scene import NEVER_S, fill, read_to_end, reset, rest, scenario
from tests.support.waiting import until


@scenario()
async def test_connection_that_the_application_closed_ends_after_a_silence(scene):
    client, application = await scene.connect_sockets()
    application.send(b"bye")
    application.close()
    await scene.reaches(Phase.LEADER_CLOSED)
    scene.stay_silent(ABANDONED_S - 1)
    assert scene.slots.open == 1
    scene.stay_silent(1)
    assert (scene.slots.open, await read_to_end(client)) == (0, (b"bye", False))


@scenario()
async def test_upload_continues_after_the_half_close_of_the_application(scene):
    client, application = await scene.connect_sockets()
    application.shutdown(socket.SHUT_WR)
    await scene.reaches(Phase.LEADER_CLOSED)
    (relay,) = scene.slots.relays
    for _ in range(3):
        scene.stay_silent(ABANDONED_S - 1)
        client.send(b"x")
        await until(lambda: relay.silent_s is None)
    scene.stay_silent(ABANDONED_S)
    assert await read_to_end(application) == (b"xxx", True)


@scenario()
async def test_response_may_begin_long_after_the_half_close_of_the_client(scene):
    client, application = await scene.connect_sockets()
    client.shutdown(socket.SHUT_WR)
    await scene.reaches(Phase.CLIENT_CLOSED)
    scene.stay_silent(NEVER_S)
    sent = await fill(application)
    scene.stay_silent(NEVER_S)
    application.close()
    assert await read_to_end(client) == (sent, False)


@scenario(["linux"])
async def test_stalled_client_of_a_failed_application_is_reset_after_a_silence(scene):
    client, application = await scene.connect_sockets()
    await fill(application)
    reset(application)
    await scene.reaches(Phase.LEADER_FAILED)
    scene.stay_silent(ABANDONED_S)
    assert (scene.slots.open, (await read_to_end(client))[1]) == (0, True)


@scenario(limit=1)
async def test_new_client_replaces_a_connection_that_the_application_has_just_closed(scene):
    _, application = await scene.connect_sockets()
    application.close()
    await scene.reaches(Phase.LEADER_CLOSED)
    await scene.connect_sockets()
    assert not scene.forwarder.dropped


@scenario(["linux"], limit=4)
async def test_half_closed_connections_are_replaced_first_then_stalled_ones_and_never_idle_ones(scene):
    _, stalled, half_closed, closed = [await scene.connect_sockets() for _ in range(4)]
    await fill(stalled[1])
    half_closed[0].shutdown(socket.SHUT_WR)
    closed[1].close()
    phases = [Phase.LEADER_CLOSED, Phase.CLIENT_CLOSED, Phase.CLIENT_STALLED, Phase.OPEN]
    for _ in range(3):
        await scene.reaches(*phases)
        scene.stay_silent(ABANDONED_S)
        assert scene.slots.make_room()
        await scene.connect_sockets()
        phases = [*phases[1:], Phase.OPEN]
    assert (await read_to_end(half_closed[0]), (await read_to_end(stalled[0]))[1]) == ((b"", True), True)
    scene.stay_silent(NEVER_S)
    await rest((await scene.connect())[0])
    assert scene.forwarder.dropped == {DropReason.LIMIT: 1}


@scenario(limit=1)
async def test_half_closed_client_is_not_replaced_while_its_response_arrives(scene):
    client, application = await scene.connect_sockets()
    client.shutdown(socket.SHUT_WR)
    await scene.reaches(Phase.CLIENT_CLOSED)
    scene.stay_silent(NEVER_S)
    application.send(b"x")
    await until(lambda: all(each.silent_s is None for each in scene.slots.relays))
    await rest((await scene.connect())[0])
    application.close()
    assert await read_to_end(client) == (b"x", False)
