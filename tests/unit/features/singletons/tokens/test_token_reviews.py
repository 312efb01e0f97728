"""Tests of when tokens are reviewed, and of what a request does without a result. The test controls the clock."""

import asyncio
import itertools
import math
import weakref

import pytest

from raftq_k8s.features.singletons.tokens import token_reviews
from raftq_k8s.features.singletons.tokens.token_reviews import ReviewTimings, TokenReviews
from raftq_k8s.kube.errors import KubeBusy, KubeForbidden, KubeUnreachable
from tests.support import timeouts
from tests.support.kube.logged import logged
from tests.support.waiting import until

PATIENT = ReviewTimings(wait=3600.0, interval=0.0)


class Scene:
    """The reviews and their Kubernetes client. Tokens are `NAMESPACE.NAME.SIGNATURE`."""

    def __init__(self):
        self.now = 1000.0
        self.revoked, self.sent, self.error = set(), [], None
        self.frozen = set()
        """The namespaces whose reviews get no response."""
        self.tasks = []

    def start(self, timings=PATIENT):
        self.reviews = TokenReviews(self, timings)
        self.workers = asyncio.create_task(self.reviews.run())
        self.tasks.append(self.workers)

    async def is_token_valid(self, token, audience):
        self.sent.append(token)
        await until(lambda: token.partition(".")[0] not in self.frozen)
        if self.error is not None:
            raise self.error
        return token not in self.revoked

    async def is_rejected(self, token, expires_at=math.inf):
        asked = self.reviews.is_rejected(token, token.partition(".")[0], expires_at)
        return await asyncio.wait_for(asked, timeouts.CONDITION_S)

    async def ask(self, *tokens):
        """Start a request with each token, and return the requests once all of them have queued their reviews."""
        requests = [
            asyncio.create_task(self.reviews.is_rejected(token, token.partition(".")[0], math.inf)) for token in tokens
        ]
        self.tasks += requests
        await asyncio.sleep(0)
        return requests

    async def answers(self, requests):
        """Wait for the results of the requests. If the workers fail meanwhile, raise their error at once."""
        await until(lambda: self.workers.done() or all(request.done() for request in requests))
        if self.workers.done():
            self.workers.result()
        return [request.result() for request in requests]

    async def settle(self):
        await until(lambda: not any(each.has_turn for each in self.reviews._namespaces.values()))


@pytest.fixture
async def scene(monkeypatch):
    scene = Scene()
    monkeypatch.setattr(token_reviews, "loop_time", lambda: scene.now)
    scene.start()
    yield scene
    for task in scene.tasks:
        task.cancel()


async def test_requests_share_one_review(scene):
    scene.revoked.add("shop.gone.x")
    assert await asyncio.gather(*map(scene.is_rejected, 5 * ["shop.a.x", "shop.gone.x"])) == 5 * [False, True]
    scene.now += 4
    assert [await scene.is_rejected("shop.a.x"), await scene.is_rejected("shop.gone.x")] == [False, True]
    await scene.settle()
    assert sorted(scene.sent) == ["shop.a.x", "shop.gone.x"]


async def test_acceptance_is_refreshed_in_the_background(scene):
    await scene.is_rejected("shop.a.x")
    scene.revoked.add("shop.a.x")
    scene.now += 30
    assert not await scene.is_rejected("shop.a.x")
    await scene.settle()
    assert await scene.is_rejected("shop.a.x")


async def test_acceptance_is_not_used_after_a_minute(scene):
    await scene.is_rejected("shop.a.x")
    scene.revoked.add("shop.a.x")
    scene.now += 60
    assert await scene.is_rejected("shop.a.x")


async def test_review_that_a_request_waits_for_overtakes_background_reviews(scene):
    """Behind them it would be late, and the token of a deleted pod would be accepted."""
    known = ["shop.a.x", "shop.b.x", "shop.c.x"]
    await scene.answers(await scene.ask(*known))
    scene.now += PATIENT.refresh
    scene.sent.clear()
    await scene.answers(await scene.ask(*known, "shop.new.x"))
    assert scene.sent[0] == "shop.new.x"


async def test_signature_suffices_until_a_late_review_arrives(scene):
    scene.start(ReviewTimings())
    scene.revoked.add("shop.gone.x")
    scene.frozen.add("shop")
    assert not await scene.is_rejected("shop.gone.x")
    scene.frozen.clear()
    await scene.settle()
    assert await scene.is_rejected("shop.gone.x")


async def test_later_request_does_not_wait_again_for_a_late_review(scene):
    scene.frozen.add("shop")
    scene.tasks.append(asyncio.create_task(scene.is_rejected("shop.a.x")))
    await until(lambda: scene.sent)
    scene.now += PATIENT.wait
    assert not await scene.is_rejected("shop.a.x")


@pytest.mark.parametrize("error", [KubeUnreachable("503"), KubeBusy("429"), KubeForbidden("403")])
async def test_failure_pauses_reviews_and_keeps_rejections(scene, error, caplog):
    scene.revoked |= {"shop.gone.x", "mail.unknown.x"}
    await scene.is_rejected("shop.gone.x")
    scene.error = error
    for _ in range(3):
        scene.now += 3600
        assert await scene.is_rejected("shop.gone.x")
        await scene.settle()
        assert not await scene.is_rejected("mail.unknown.x")
    assert scene.sent == 4 * ["shop.gone.x"]
    (warning,) = logged(caplog, "features.singletons.tokens.token_reviews")
    assert ("tokenreviews.authentication.k8s.io" in warning) == isinstance(error, KubeForbidden)
    scene.error, scene.now = None, scene.now + 10
    assert await scene.is_rejected("mail.unknown.x")


async def test_failure_ends_the_queued_reviews_without_blocking_the_event_loop(scene, monkeypatch):
    readings = itertools.count()

    def loop_time():  # no timeout of asyncio could interrupt a worker that never yields
        assert next(readings) < 1000, "a worker is in a busy loop"
        return scene.now

    monkeypatch.setattr(token_reviews, "loop_time", loop_time)
    scene.error = KubeUnreachable("503")
    assert await scene.answers(await scene.ask("shop.a.x", "shop.b.x", "shop.c.x")) == 3 * [False]
    assert len(scene.sent) == 1


async def test_retry_after_is_obeyed(scene):
    scene.error = KubeBusy("429")
    scene.error.retry_after_s = 8.0
    for step_s, sent in ((0, 1), (7, 1), (1, 2)):
        scene.now += step_s
        await scene.is_rejected("shop.a.x")
        assert len(scene.sent) == sent


async def test_rejection_after_a_failed_lookup_is_corrected(scene):
    scene.revoked.add("shop.a.x")
    assert await scene.is_rejected("shop.a.x")
    scene.revoked.clear()
    scene.now += 5
    await scene.is_rejected("shop.a.x")
    await scene.settle()
    assert not await scene.is_rejected("shop.a.x")


async def test_rejection_covers_other_encodings_of_the_signature(scene):
    scene.revoked.add("shop.gone.x")
    await scene.is_rejected("shop.gone.x")
    assert await scene.is_rejected("shop.gone.x==")


@pytest.mark.parametrize("is_slow", [True, False], ids=["slow reviews", "fast reviews"])
async def test_namespace_with_many_tokens_does_not_delay_others(scene, is_slow):
    scene.start(ReviewTimings(wait=3600.0, interval=0.0 if is_slow else 3600.0))
    scene.frozen = {"flood"} if is_slow else set()
    scene.tasks += [asyncio.create_task(scene.is_rejected(f"flood.{number}.x")) for number in range(100)]
    await until(lambda: scene.sent)
    scene.revoked.add("shop.gone.x")
    assert await scene.is_rejected("shop.gone.x")
    assert len(scene.sent) == 2


async def test_full_cache_drops_acceptances_of_the_largest_namespace(scene, monkeypatch):
    monkeypatch.setattr(token_reviews, "_MAX_TOKENS", 10)
    scene.revoked.add("flood.gone.x")
    for token in ("shop.a.x", "flood.gone.x", *(f"flood.{number}.x" for number in range(50))):
        await scene.is_rejected(token)
    assert sum(len(each.results) for each in scene.reviews._namespaces.values()) == 10
    scene.sent.clear()
    assert [await scene.is_rejected("shop.a.x"), await scene.is_rejected("flood.gone.x")] == [False, True]
    assert scene.sent == []


async def test_full_cache_forgets_the_namespaces_of_dropped_tokens(scene, monkeypatch):
    """Otherwise, short-lived namespaces would make the memory and each search for room grow without bound."""

    class Name(str):
        """A string that can have a weak reference."""

    monkeypatch.setattr(token_reviews, "_MAX_TOKENS", 3)
    kept = weakref.WeakSet()
    for number in range(20):
        name = Name(f"job-{number}")
        kept.add(name)
        await scene.reviews.is_rejected(f"{name}.a.x", name, math.inf)
    assert len(kept) <= 3


async def test_full_cache_drops_rejections_of_expired_tokens_first(scene, monkeypatch):
    monkeypatch.setattr(token_reviews, "_MAX_TOKENS", 2)
    scene.revoked |= {"shop.gone.x", "shop.expired.x"}
    await scene.is_rejected("shop.gone.x")
    await scene.is_rejected("shop.expired.x", expires_at=0.0)
    scene.error = KubeUnreachable("503")
    assert await scene.is_rejected("shop.gone.x")


async def test_cache_that_was_full_keeps_a_rejection_during_an_outage(scene, monkeypatch):
    monkeypatch.setattr(token_reviews, "_MAX_TOKENS", 3)
    scene.revoked.add("shop.gone.x")
    for token in ("shop.gone.x", "shop.a.x", "shop.b.x"):
        await scene.is_rejected(token)
    scene.error = KubeUnreachable("503")
    assert [await scene.is_rejected("shop.gone.x") for _ in range(5)] == 5 * [True]


async def test_reviews_continue_after_a_full_cache_drops_a_queued_token(scene, monkeypatch):
    monkeypatch.setattr(token_reviews, "_MAX_TOKENS", 2)
    scene.revoked.add("shop.gone.x")
    assert await scene.answers(await scene.ask("shop.a.x", "shop.b.x", "shop.gone.x")) == [False, False, True]
