"""The seller of `examples/tickets` with its own values, which give it the API token in a Secret volume."""

import asyncio
import json
import secrets
from collections.abc import Iterator
from itertools import pairwise

import pytest

from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.proxied_examples import example_values
from tests.support.cluster.raftq_release import BY_LABEL, Release
from tests.support.ticket_sales import EXAMPLE, Audit, audit, buying
from tests.support.waiting import eventually

TOKEN_FILE = "/etc/raftq-client/token"


@pytest.fixture(scope="module")
def installed(access: Access, image: Image, own_namespace: str) -> Iterator[Release]:
    with Release(access, own_namespace) as release:
        release.kubectl("create", "configmap", "tickets", f"--from-file={EXAMPLE / 'server.py'}")
        release.install(image, *example_values(EXAMPLE, image))
        yield release


def sell(release: Release, order: str) -> int:
    """Place an order at the leader's pod, and return the status."""
    seller = release.place(release.pods[release.wait_settled().name])._replace(port=8080)
    return release.access.ask(seller, "PUT", f"/orders/{order}", timeout_s=timeouts.CONDITION_S).status


def test_new_installation_sells_as_soon_as_it_is_ready(release: Release) -> None:
    assert sell(release, "first") == 200
    assert {pod.restarts for pod in release.pods.values()} == {0}
    assert release.kubectl("get", "events", "--field-selector=reason=Failed", "--output=name") == ""


def set_tokens(release: Release, *tokens: str) -> None:
    """Take one step of the manual's rotation, and wait until all sellers and agents have seen it."""
    text = "\n".join(tokens)
    release.kubectl("patch", "secret", release.auth_secret, "--patch", json.dumps({"stringData": {"token": text}}))

    def has_arrived(pod: str) -> bool:
        place = release.place(release.pods[pod])
        answers = [release.client_access.ask(place, "GET", "/v1/data/last-ticket", token=each) for each in tokens]
        mounted = release.kubectl("exec", pod, "--container=tickets", "--", "cat", TOKEN_FILE)
        return mounted == text and all(each.status == 200 for each in answers)

    eventually(lambda: all(map(has_arrived, release.members)), "the tokens in all pods", timeouts.RECOVERY_S, every_s=2)


def rotate_token(release: Release, old: str, new: str) -> None:
    for tokens in (old, new), (new, old), (new,):
        set_tokens(release, *tokens)

    def is_refused(pod: str) -> bool:
        return release.client_access.ask(release.place(release.pods[pod]), "GET", "/v1/data/x", token=old).status == 403

    eventually(lambda: all(map(is_refused, release.members)), "the refusal of the old token", timeouts.RECOVERY_S)


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
async def test_seller_follows_a_rotation_of_the_token_without_a_restart(release: Release, figures: list[str]) -> None:
    before = {(pod.uid, pod.restarts) for pod in release.pods.values()}
    new = secrets.token_urlsafe(32)
    service = release.services[BY_LABEL]

    async with buying(lambda: f"http://{service.address}:8080") as sales:
        await asyncio.to_thread(rotate_token, release, release.token, new)

    assert sell(release, "after-the-rotation") == 200
    assert {(pod.uid, pod.restarts) for pod in release.pods.values()} == before
    leader = release.place(release.pods[release.wait_settled().name])
    document = release.client_access.ask(leader, "GET", "/v1/data", timeout_s=timeouts.CONDITION_S, token=new).json()
    assert audit(sales, document) == Audit(lost=0, sold_twice=0)
    pause_s = max(later.answered_at - earlier.answered_at for earlier, later in pairwise(sales))
    figures.append(f"rotation of the token: {len(sales)} tickets, none lost, longest pause {pause_s:.2f} s")
