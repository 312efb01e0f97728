"""Growing time limits and delays that a busy API asks for."""

import asyncio

import pytest

from raftq_k8s.kube import timeouts
from raftq_k8s.kube.timeouts import RequestKey, TimeLimits, request_key, requested_delay_s

LIST, READ = request_key("GET", "pods", {"labelSelector": "a=b"}), request_key("GET", "pods/raftq-0", None)


async def time_out(limits: TimeLimits, request: RequestKey) -> None:
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(20), limits.apply(request):
            await asyncio.Event().wait()


def test_first_attempt_may_take_two_seconds() -> None:
    assert TimeLimits().limit_s(READ) == 2.0


async def test_limit_is_doubled_after_each_timeout_until_a_success(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timeouts, "LONGEST_LIMIT_S", 0.05)
    limits, seen = TimeLimits(0.01), []
    for _ in range(5):
        seen.append(limits.limit_s(LIST))
        await time_out(limits, LIST)
    assert seen == [0.01, 0.02, 0.04, 0.05, 0.05]
    limits.succeeded(LIST)
    assert limits.limit_s(LIST) == 0.01


async def test_each_request_has_its_own_limit() -> None:
    limits = TimeLimits(0.01)
    await time_out(limits, LIST)
    limits.succeeded(READ)
    assert (limits.limit_s(LIST), limits.limit_s(READ)) == (0.02, 0.01)


async def test_new_role_shortens_requests_under_way(monkeypatch: pytest.MonkeyPatch) -> None:
    limits = TimeLimits(0.01)
    await time_out(limits, LIST)
    with monkeypatch.context() as patched:
        patched.setattr(timeouts, "backoff", lambda *_: 3600.0)
        asyncio.get_running_loop().call_soon(limits.start_again)
        await time_out(limits, LIST)
    assert limits.limit_s(LIST) == 0.01


@pytest.mark.parametrize(
    ("status", "header", "delay_s"),
    [
        (429, "1", 1.0),
        (503, "7", 7.0),
        (503, "86400", 10.0),
        (429, "9" * 400, 10.0),
        (429, "-1", 0.0),
        (429, "²", 0.0),
        (503, "Wed, 21 Oct 2026 07:28:00 GMT", 0.0),
        (200, "5", 0.0),
    ],
)
def test_requested_delay_is_limited(status: int, header: str, delay_s: float) -> None:
    assert requested_delay_s(status, {"Retry-After": header}) == delay_s


def test_no_delay_is_requested_without_the_header() -> None:
    assert requested_delay_s(503, {}) == 0.0
