"""Keys expire on time through a rollout, never early through a rollback and an upgrade, and only with a rule."""

import itertools
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import NamedTuple

import pytest

from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Access, CommandFailed, Image, helm
from tests.support.cluster.raftq_release import NAME, Release, namespace
from tests.support.deploy.reused_values import release_chart
from tests.support.releases.released_main import RELEASE
from tests.support.waiting import Unanswered, eventually

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(2 * timeouts.LONG_CLUSTER_TEST_S),
    pytest.mark.needs_image.with_args(images.released, RELEASE),
]

PERIOD_S = 60
LATEST_S = 1.25 * PERIOD_S
RULE = f"--set=expireKeys.order/={PERIOD_S}s"
OTHER_KEYS = {"order": 1, "orders/a": 1, "x/order/a": 1}
_STEP_S = 0.2
_LONGEST_ROUND_S = 2.0
"""A longer round of requests does not count as served time, because it could hide a restart."""


class Write(NamedTuple):
    sent_at: float
    """When the key's last acknowledged write was sent, on the monotonic clock."""
    served_s: float
    """The served time after that write. It is infinite if a later write may still take effect."""


class Orders:
    """Writes new keys, rewrites keys that are about to expire, and notes each key that goes early or stays too long.

    Served time passes only while the members have the rule, and all of them know a leader.
    """

    def __init__(self, release: Release) -> None:
        self._release = release
        self._service = release.services[NAME]
        self._access = release.client_access
        self._token = release.token
        self._random = random.Random(1)
        self._served_s = 0.0
        self.have_rule = True
        self.stored: dict[str, Write] = {}
        self.lives_s: list[float] = []
        self.rewrites = 0
        self.problems: dict[str, str] = {}

    @contextmanager
    def running(self) -> Iterator[None]:
        stopped = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            rounds = pool.submit(self._run, stopped)
            try:
                yield
            finally:
                stopped.set()
                rounds.result()

    def wait_expired(self) -> None:
        """Wait until each of the present keys has expired or was rewritten, and check all keys so far."""
        since = time.monotonic()
        expired = len(self.lives_s)

        def is_decided() -> bool:
            return bool(self.problems) or all(each.sent_at > since for each in self.stored.copy().values())

        eventually(is_decided, "the keys to expire", 3 * PERIOD_S, every_s=0.5)
        assert self.problems == {}
        assert len(self.lives_s) > expired

    def _run(self, stopped: threading.Event) -> None:
        served_at = None
        for number in itertools.count():
            if stopped.wait(_STEP_S):
                return
            is_served = self.have_rule and self._all_serve()
            now = time.monotonic()
            if is_served and served_at is not None and now - served_at < _LONGEST_ROUND_S:
                self._served_s += now - served_at
            served_at = now if is_served else None
            with suppress(Unanswered):
                self._check()
                self._write(number)

    def _all_serve(self) -> bool:
        release = self._release
        with suppress(Unanswered):
            answers = [release.json(release.place(pod), "/v1/leader", 1.0) for pod in release.pods.values()]
            return len(answers) == len(release.members)
        return False

    def _write(self, number: int) -> None:
        sent_at = time.monotonic()
        due = [key for key, write in self.stored.items() if sent_at - write.sent_at > 0.95 * PERIOD_S]
        key = self._random.choice(due) if due and self._random.random() < 0.3 else f"order/{number}"
        if earlier := self.stored.get(key):
            self.stored[key] = earlier._replace(served_s=float("inf"))
        if self._access.ask(self._service, "PUT", f"/v1/data/{key}", number, 2.0, self._token).status in (200, 201):
            self.stored[key] = Write(sent_at, self._served_s)
            self.rewrites += earlier is not None

    def _check(self) -> None:
        answer = self._access.ask(self._service, "GET", "/v1/data?prefix=order/", None, 2.0, self._token)
        if answer.status != 200:
            return
        listed, now = answer.json()["keys"], time.monotonic()
        for key, write in self.stored.copy().items():
            if key not in listed:
                del self.stored[key]
                self.lives_s.append(life_s := now - write.sent_at)
                if life_s < PERIOD_S:
                    self.problems[key] = f"went early, after {life_s:.1f} s"
            elif not self.have_rule:  # the periods may start again when the rule returns
                self.stored[key] = write._replace(served_s=self._served_s)
            elif (served_s := self._served_s - write.served_s) > LATEST_S:
                self.problems[key] = f"is still there after {served_s:.1f} s of served time"


def wait_replaced(release: Release) -> None:
    release.wait_rolled_out()
    release.wait_settled()


def assert_refusal_changes_nothing(release: Release, image: Image) -> None:
    def state() -> tuple[str, int]:
        history = helm("history", NAME, "--namespace", release.namespace, "--output=json")
        return history, release.get("statefulset", NAME)["metadata"]["generation"]

    before = state()
    with pytest.raises(CommandFailed, match="overlap"):
        release.upgrade(image, RULE, "--set=expireKeys.order/paid/=1h")
    assert state() == before


def test_keys_expire_on_time_through_a_rollout_and_never_early_through_a_rollback(
    access: Access, extra_image: Image, image: Image, figures: list[str]
) -> None:
    with namespace("expiry") as name, Release(access, name) as release:
        release.install(extra_image, chart=release_chart())  # the revision to which Helm rolls back
        release.wait_settled()
        release.upgrade(image, "--reuse-values", RULE)
        wait_replaced(release)
        assert_refusal_changes_nothing(release, image)
        service = release.services[NAME]
        eventually(lambda: release.ask(service, "PATCH", "/v1/data", OTHER_KEYS).status == 200, "a patch")

        orders = Orders(release)
        with orders.running():
            time.sleep(0.7 * PERIOD_S)  # these keys would be late if the rollout made their periods start again
            release.restart()
            release.wait_settled()
            orders.wait_expired()

            orders.have_rule = False
            release.roll_back(1)
            wait_replaced(release)
            time.sleep(2 * _LONGEST_ROUND_S)  # for a listing that shows the last deletions
            expired = len(orders.lives_s)
            stored = len(orders.stored)
            time.sleep(LATEST_S)
            assert len(orders.lives_s) == expired
            assert len(orders.stored) > stored  # the agents of the release have answered

            release.upgrade(image, RULE)
            wait_replaced(release)
            orders.have_rule = True
            orders.wait_expired()

        assert orders.rewrites > 0
        document = eventually(lambda: release.read(service, "/v1/data"), "the document")
        assert OTHER_KEYS.items() <= document.items()
        shortest = min(orders.lives_s) / PERIOD_S
        figures.append(f"{len(orders.lives_s)} keys expired, none before {shortest:.2f} periods")
