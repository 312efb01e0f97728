"""Debian's nginx and Redis run unchanged behind the label, and the proxy moves their connections to a new leader.

Like all tests' namespaces, these enforce the restricted Pod Security Standard.
"""

import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import BinaryIO

import pytest

from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Access, Image, Place
from tests.support.cluster.proxied_examples import NGINX, REDIS, install_example
from tests.support.cluster.raftq_release import MEMBERS, Release, namespace
from tests.support.cluster.tls_release import CERTIFICATE_SECRET, HardenedRelease, TlsAccess, issue_certificate
from tests.support.waiting import Unanswered, eventually

pytestmark = pytest.mark.long

SECURED = ("--set", f"auth.reads=true,tls.enabled=true,tls.only=true,tls.secretName={CERTIFICATE_SECRET}")


@pytest.fixture
def release(
    access: Access, image: Image, extra_image: Image, example: Path, values: tuple[str, ...], tmp_path: Path
) -> Iterator[Release]:
    with namespace(example.name) as name:
        if values == SECURED:
            issue_certificate(tmp_path / "pki", name)
            release = HardenedRelease(TlsAccess(access, tmp_path / "pki" / "ca.crt"), name)
        else:
            release = Release(access, name)
        with release:
            install_example(example, release, image, extra_image, *values)
            yield release
            release.assert_routes_were_correct()


def transfer(release: Release) -> str:
    """Transfer the leadership to another pod, and return that pod."""
    return release.wait_transferred(MEMBERS[MEMBERS.index(release.wait_settled().name) - 1]).name


def answering_pod(connection: HTTPConnection) -> str:
    """Send a request to nginx. The connection is replaced only after it has failed."""
    try:
        connection.request("GET", "/")
        response = connection.getresponse()
        assert not response.will_close, "nginx must keep the connection open, or it would move without the proxy"
        return response.read().decode().strip()
    except (OSError, HTTPException) as error:
        connection.close()
        raise Unanswered(repr(error)) from None


@pytest.mark.needs_image.with_args(images.derived, NGINX)
@pytest.mark.parametrize(("example", "values"), [(NGINX, ()), (NGINX, SECURED)], ids=["default", "secured"])
def test_keep_alive_client_of_nginx_follows_the_leader(release: Release) -> None:
    service = release.services["nginx"]
    with closing(HTTPConnection(service.address, service.port, timeout=timeouts.CONDITION_S)) as connection:
        eventually(lambda: answering_pod(connection) == release.wait_settled().name, "an answer from the leader")
        successor = transfer(release)
        eventually(lambda: answering_pod(connection) == successor, "an answer from the new leader")


def connect(service: Place) -> socket.socket:
    try:
        return socket.create_connection((service.address, service.port), timeouts.CONDITION_S)
    except OSError as error:
        raise Unanswered(repr(error)) from None


@contextmanager
def redis_command(service: Place, command: bytes) -> Iterator[BinaryIO]:
    """Send a command on a new connection, and yield the stream of replies."""
    with eventually(lambda: connect(service), "a connection") as connection, connection.makefile("rb") as replies:
        connection.sendall(command + b"\r\n")
        yield replies


def expect(replies: BinaryIO, expected: bytes) -> None:
    assert replies.read(len(expected)) == expected


@contextmanager
def working_subscription(service: Place) -> Iterator[BinaryIO]:
    """Subscribe through the Service, and check that a message of another client arrives."""
    with redis_command(service, b"SUBSCRIBE news") as subscriber:
        expect(subscriber, b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n")
        with redis_command(service, b"PUBLISH news hello") as publisher:
            expect(publisher, b":1\r\n")
        expect(subscriber, b"*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$5\r\nhello\r\n")
        yield subscriber


@pytest.mark.needs_image.with_args(images.derived, REDIS)
@pytest.mark.parametrize(("example", "values"), [(REDIS, ())], ids=["default"])
def test_redis_subscriber_is_disconnected_and_subscribes_again_on_the_new_leader(release: Release) -> None:
    service = release.services["redis"]
    release.wait_settled()
    with working_subscription(service) as subscriber:
        successor = transfer(release)
        with suppress(ConnectionResetError):
            assert subscriber.read() == b""
    with working_subscription(service):
        channels = release.kubectl("exec", successor, "--container", "redis", "--", "redis-cli", "pubsub", "channels")
        assert channels.split() == ["news"]
