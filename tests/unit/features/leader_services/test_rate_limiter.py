import asyncio
from itertools import pairwise

from raftq_k8s.features.leader_services.rate_limiter import RateLimiter


async def test_others_are_served_between_two_controllers_that_were_woken_together():
    limiter, log = RateLimiter(lambda: 20), []

    async def controller(number):
        await limiter.acquire()
        log.append(number)

    async def heartbeats():
        while True:
            log.append(None)
            await asyncio.sleep(0)

    beating = asyncio.create_task(heartbeats())
    await asyncio.gather(*map(controller, range(20)))
    beating.cancel()
    assert [each for each in log if each is not None] == [*range(20)]
    assert all(None in pair for pair in pairwise(log))


def test_controllers_rest_longer_the_more_there_are_and_do_not_keep_step():
    rests = [RateLimiter(lambda: 1000).min_probe_delay_s() for _ in range(100)]
    assert 0.7 < min(rests) < 0.9 < 1.1 < max(rests) < 1.3
    assert RateLimiter(lambda: 10).min_probe_delay_s() < 0.02
