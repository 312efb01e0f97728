"""Mosquitto, Redis and nginx run unchanged behind the label, and the proxy moves their connections to a new leader.

Like all tests' namespaces, these enforce the restricted Pod Security Standard.
"""

from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import pytest

from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import CHART, Access, Image, helm
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.proxied_examples import (
    MOSQUITTO,
    NGINX,
    NGINX_SERVICE_PORT,
    REDIS,
    BrokerClients,
    example_values,
    install_example,
)
from tests.support.cluster.raftq_release import BY_LABEL, MEMBERS, NAME, Release, namespace
from tests.support.cluster.tls_release import CERTIFICATE_SECRET, HardenedRelease, issue_certificate
from tests.support.paths import REPOSITORY
from tests.support.releases.released_main import RELEASE, source_of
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
            release = HardenedRelease(access, name)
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
    service = release.services[BY_LABEL]
    with closing(HTTPConnection(service.address, NGINX_SERVICE_PORT, timeout=timeouts.CONDITION_S)) as connection:
        eventually(lambda: answering_pod(connection) == release.wait_settled().name, "an answer from the leader")
        successor = transfer(release)
        eventually(lambda: answering_pod(connection) == successor, "an answer from the new leader")


@pytest.mark.parametrize(
    ("example", "values"),
    [
        pytest.param(each, (), id=each.name, marks=pytest.mark.needs_image.with_args(images.derived, each))
        for each in (MOSQUITTO, REDIS)
    ],
)
def test_broker_clients_reach_the_new_leader_after_a_transfer_a_crash_a_deletion_and_a_rollout(
    release: Release, faults: Faults, example: Path, extra_image: Image
) -> None:
    release.wait_settled()
    clients = BrokerClients(release, example, extra_image)
    clients.wait_on_leader()

    transfer(release)
    clients.wait_on_leader()

    leader = release.wait_settled()
    crashed = release.pods[leader.name]
    faults.killer(release.namespace, [crashed.name], example.name)()
    release.wait_elected(after=leader)
    clients.wait_on_leader()
    release.wait_started_again(crashed)

    leader = release.wait_settled()
    release.kubectl("delete", "pod", leader.name)
    release.wait_elected(after=leader)
    clients.wait_on_leader()

    release.wait_settled()
    release.restart()
    release.wait_settled()
    clients.wait_on_leader()


@pytest.mark.needs_image.with_args(images.derived, REDIS)
def test_service_of_the_released_redis_example_still_works_after_an_upgrade(
    access: Access, image: Image, extra_image: Image
) -> None:
    released = source_of(RELEASE)
    example = released / REDIS.relative_to(REPOSITORY)
    with namespace("redis") as name, Release(access, name) as release:
        alias = (example / "service.yaml").read_text().replace(".raftq.svc.", f".{name}.svc.")
        release.kubectl("apply", "--filename", "-", feed=alias)
        chart = released / CHART.relative_to(REPOSITORY)
        release.install(images.released(RELEASE), *example_values(example, extra_image), chart=chart)
        clients = BrokerClients(release, REDIS, extra_image, host="redis")
        clients.wait_on_leader()

        values = (*image.settings, *example_values(REDIS, extra_image))
        helm("upgrade", NAME, CHART, "--namespace", name, "--reset-then-reuse-values", *values)
        release.wait_rolled_out()
        transfer(release)
        clients.wait_on_leader()
