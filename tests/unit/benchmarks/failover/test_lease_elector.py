"""Tests that the Lease contender of `make bench-failover` acts like client-go, but only in a Ready pod."""

from types import SimpleNamespace
from typing import Any

import aiohttp
import pytest

from benchmarks.failover.comparison.in_pods import lease_elector
from benchmarks.failover.comparison.in_pods.lease_elector import Elector
from tests.support.waiting import until


def elector(pod: str) -> Elector:
    return Elector(None, "shop", pod, "lease", 15, 10, 2)  # type: ignore[arg-type]


class World:
    """A clock, and two electors that share one Lease of 15 seconds."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        self.lease: Any = {"spec": {}}
        self.conflicts = 0
        monkeypatch.setattr(lease_elector, "time", SimpleNamespace(monotonic=lambda: self.now))
        monkeypatch.setattr(Elector, "_request", self.request)
        self.holder, self.candidate = elector("lease-0"), elector("lease-1")

    async def request(self, method: str, path: str, body: object = None) -> Any:
        if "/pods" in path:
            return {"items": []}
        if method == "PUT" and self.conflicts:
            self.conflicts -= 1
            raise aiohttp.ClientResponseError(None, (), status=409)  # type: ignore[arg-type]
        self.lease = body or self.lease
        return self.lease


async def test_candidate_waits_for_the_duration_after_the_last_renewal_that_it_saw(monkeypatch) -> None:
    world = World(monkeypatch)
    assert await world.holder.try_acquire_or_renew()
    assert not await world.candidate.try_acquire_or_renew()
    assert await world.holder.try_acquire_or_renew()
    for world.now in (10.0, 24.9):
        assert not await world.candidate.try_acquire_or_renew()
    world.now = 25.1
    assert await world.candidate.try_acquire_or_renew()
    assert world.lease["spec"]["leaseTransitions"] == 2


async def test_only_the_holder_can_release_the_lease_and_a_candidate_then_takes_it_without_waiting(monkeypatch) -> None:
    world = World(monkeypatch)
    assert await world.holder.try_acquire_or_renew()
    await world.candidate.release()
    assert not await world.candidate.try_acquire_or_renew()
    await world.holder.release()
    assert await world.candidate.try_acquire_or_renew()


async def test_release_is_repeated_after_a_conflict(monkeypatch) -> None:
    world = World(monkeypatch)
    assert await world.holder.try_acquire_or_renew()
    world.conflicts = 1
    await world.holder.release()
    assert await world.candidate.try_acquire_or_renew()


async def test_restarted_sidecar_resumes_its_lease_although_its_pod_was_not_ready(monkeypatch) -> None:
    world = World(monkeypatch)
    assert await world.holder.try_acquire_or_renew()
    restarted = elector("lease-0")
    await restarted.set_ready(False)
    assert not await world.candidate.try_acquire_or_renew()
    await restarted.set_ready(True)
    await until(lambda: restarted.term == 1, "the same term")
    await restarted.release()


async def test_holder_releases_the_lease_when_its_pod_stops_being_ready(monkeypatch) -> None:
    world = World(monkeypatch)
    await world.holder.set_ready(True)
    await until(lambda: world.holder.term, "the election")
    await world.holder.set_ready(False)
    assert world.holder.term is None
    assert await world.candidate.try_acquire_or_renew()


async def test_sidecar_stays_out_of_the_election_while_its_pod_is_not_ready(monkeypatch) -> None:
    world = World(monkeypatch)
    await world.holder.set_ready(False)
    await world.holder.serve_transfer(None)  # type: ignore[arg-type]
    assert world.holder._campaign is None
