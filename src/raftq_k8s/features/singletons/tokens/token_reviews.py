"""Asks the Kubernetes API whether service account tokens are still valid, and caches the results.

A TokenReview rejects a token if its pod or ServiceAccount no longer exists, or if that object's `deletionTimestamp` is
more than a minute in the past (`pkg/serviceaccount/claims.go` in Kubernetes). A pod's `deletionTimestamp` is the end of
its grace period, so a terminating pod keeps a valid token. The API server caches an acceptance for 10 seconds.

 1. *Only a rejection refuses a request.* If a review fails or is late, the token's signature is sufficient,
    because a standby must be able to take over while the Kubernetes API is unavailable. The price is that a deleted
    pod's token can work during such an outage.
 2. *A request rarely waits.* An acceptance is used for 60 seconds, and a request in the second half of that time
    refreshes it in the background. Without a usable result, all requests with the token share one review, and wait
    until at most 0.15 seconds after the first of them.
 3. *A rejection lasts until a review accepts the token.* It therefore survives an outage. It is not final, because the
    API server gives the same response if it fails to look up the pod. A request repeats the review after 5 seconds.
 4. *Namespaces take turns.* Each namespace has one review in progress at most, and 20 per second. Four namespaces are
    served at a time. When the cache is full, the namespace with the most tokens loses some.
 5. *A failure pauses all reviews* for 1 to 10 seconds, or as long as `Retry-After` asks.
"""

import asyncio
import logging
import math
import time
from collections import OrderedDict
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeError, KubeForbidden
from raftq_k8s.util.control_loop import ControlLoop, loop_time

AUDIENCE: Final = "raftq"
"""The audience for which a pod's token must have been issued."""

_WORKERS: Final = 4
_MAX_TOKENS: Final = 10_000

log = logging.getLogger(__name__)


class ReviewTimings(msgspec.Struct, frozen=True):
    """Timings of TokenReviews, in seconds."""

    wait: float = 0.15
    """Maximum time that a request waits for a review. It must be well below a wrapper's timeout of 0.5 seconds."""
    refresh: float = 30.0
    """Age at which an acceptance is refreshed in the background."""
    trust: float = 60.0
    """Age at which an acceptance is no longer used."""
    recheck: float = 5.0
    """Age at which a rejection is reviewed again in the background."""
    interval: float = 0.05
    """Minimum time between two reviews for one namespace."""
    first_pause: float = 1.0
    longest_pause: float = 10.0


class _Result(msgspec.Struct, gc=False):
    expires_at: float
    """The token's expiry, in seconds since the epoch."""
    is_rejected: bool = False
    reviewed_at: float = -math.inf
    """Event loop time at which the last answered review was sent."""


class _Review(NamedTuple):
    """A TokenReview that is queued or in progress."""

    token: str
    done: asyncio.Event
    wait_until: float


class _Namespace:
    """The tokens of one namespace, by digest."""

    def __init__(self) -> None:
        self.results: dict[bytes, _Result] = {}
        self.reviews: OrderedDict[bytes, _Review] = OrderedDict()
        """The unfinished reviews, in the order in which they will be sent."""
        self.has_turn = False
        """Whether the namespace is being served, or is waiting for its turn."""

    def finish(self, digest: bytes) -> None:
        if (review := self.reviews.pop(digest, None)) is not None:
            review.done.set()


class TokenReviews:
    def __init__(self, client: KubeClient, timings: ReviewTimings = ReviewTimings()) -> None:  # noqa: B008 (it is frozen)
        self._client = client
        self._timings = timings
        self._loop = ControlLoop(log)
        self._namespaces: dict[str, _Namespace] = {}
        self._token_count = 0
        self._turns: asyncio.Queue[_Namespace] = asyncio.Queue()
        self._paused_until = -math.inf

    async def run(self) -> None:
        """Send the reviews that `is_rejected` queues, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for _ in range(_WORKERS):
                tasks.create_task(self._serve_turns())

    async def is_rejected(self, token: str, namespace: str, expires_at: float) -> bool:
        """Return whether the Kubernetes API is known to reject a token. Wait up to 0.15 seconds to find out.

        The caller must have verified the token's signature. `namespace` and `expires_at` are the token's claims.
        """
        # A signature has several valid encodings. Leave it out, so that a rejected token cannot pass as a new one.
        digest = sha256(token.rpartition(".")[0].encode()).digest()
        if self._token_count >= _MAX_TOKENS:
            self._make_room()
        if (tokens := self._namespaces.get(namespace)) is None:
            tokens = self._namespaces[namespace] = _Namespace()
        if (result := tokens.results.get(digest)) is None:
            result = tokens.results[digest] = _Result(expires_at)
            self._token_count += 1
        now = loop_time()
        timings = self._timings
        age_s = now - result.reviewed_at
        if age_s < (timings.recheck if result.is_rejected else timings.refresh) or now < self._paused_until:
            return result.is_rejected
        review = self._queue(tokens, digest, token)
        if not result.is_rejected and age_s >= timings.trust and now < review.wait_until:
            tokens.reviews.move_to_end(digest, last=False)
            try:
                async with asyncio.timeout(review.wait_until - now):
                    await review.done.wait()
            except TimeoutError:
                log.debug("a TokenReview for namespace %s is late, so the token's signature is sufficient", namespace)
        return result.is_rejected

    def _queue(self, tokens: _Namespace, digest: bytes, token: str) -> _Review:
        """Return the unfinished review of a token. If there is none, queue one."""
        if (review := tokens.reviews.get(digest)) is None:
            review = tokens.reviews[digest] = _Review(token, asyncio.Event(), loop_time() + self._timings.wait)
        if not tokens.has_turn:
            tokens.has_turn = True
            self._turns.put_nowait(tokens)
        return review

    def _make_room(self) -> None:
        """Forget a tenth of the tokens of the namespace that has the most. Rejections that still matter go last."""
        name, tokens = max(self._namespaces.items(), key=lambda each: len(each[1].results))
        now = time.time()
        ranked = sorted(tokens.results.items(), key=lambda each: each[1].is_rejected and each[1].expires_at > now)
        for digest, _ in ranked[: math.ceil(len(ranked) / 10)]:
            del tokens.results[digest]
            tokens.finish(digest)
            self._token_count -= 1
        if not tokens.results:
            del self._namespaces[name]

    async def _serve_turns(self) -> None:
        while True:
            tokens = await self._turns.get()
            try:
                if loop_time() < self._paused_until:
                    for digest in list(tokens.reviews):  # a later request queues the review again
                        tokens.finish(digest)
                elif tokens.reviews:
                    next_at = loop_time() + self._timings.interval
                    await self._review_next(tokens)
                    await asyncio.sleep(max(0.0, next_at - loop_time()))
            finally:
                tokens.has_turn = bool(tokens.reviews)
                if tokens.has_turn:
                    self._turns.put_nowait(tokens)

    async def _review_next(self, tokens: _Namespace) -> None:
        digest, review = next(iter(tokens.reviews.items()))
        result = tokens.results[digest]
        sent_at = loop_time()
        try:
            result.is_rejected = not await self._client.is_token_valid(review.token, AUDIENCE)
        except KubeError as error:
            self._pause(error)
        else:
            result.reviewed_at = sent_at
            self._loop.succeeded()
            self._loop.resolved("the Kubernetes API reviews service account tokens again")
        finally:
            tokens.finish(digest)

    def _pause(self, error: KubeError) -> None:
        delay_s = self._loop.retry_delay(self._timings.first_pause, self._timings.longest_pause)
        self._paused_until = max(self._paused_until, loop_time() + max(delay_s, error.retry_after_s))
        if isinstance(error, KubeForbidden):
            problem = (
                "pod_token_review is on, but this agent is not allowed to create TokenReviews, so the tokens of "
                "deleted pods may be accepted. Give the agents' ServiceAccount the RBAC permission to create "
                "tokenreviews.authentication.k8s.io with a ClusterRoleBinding. The chart creates that binding if "
                "auth.tokenReview and rbac.create are true"
            )
        else:
            problem = "cannot review service account tokens, so the tokens of deleted pods may be accepted (will retry)"
        self._loop.report(problem, error)
