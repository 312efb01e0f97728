"""How the Redis example's keeper reads the output of INFO."""

from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from examples.redis_replicas.keeper.redis import Redis

IDLE = {
    "run_id": "run",
    "role": "slave",
    "master_replid": "first",
    "master_replid2": "0",
    "master_repl_offset": 100,
    "repl_backlog_first_byte_offset": 1,
    "aof_rewrite_in_progress": 0,
    "aof_rewrite_scheduled": 0,
    "aof_last_write_status": "ok",
    "aof_last_bgrewrite_status": "ok",
}


async def is_saved(redis: Redis, **changes: object) -> bool:
    text = "\n".join(f"{name}:{value}" for name, value in (IDLE | changes).items())
    redis._connection = AsyncMock()
    redis._send = AsyncMock(return_value=[text, "1 pod-0"])
    return (await redis.observe()).is_saved


@pytest.mark.parametrize("rewrite", ["aof_rewrite_in_progress", "aof_rewrite_scheduled"])
@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        pytest.param({"repl_backlog_first_byte_offset": 100}, True, id="same stream"),
        pytest.param({"master_replid": "second", "master_replid2": "first"}, True, id="continued stream"),
        pytest.param({"repl_backlog_first_byte_offset": 101}, False, id="copy of the same stream"),
        pytest.param({"master_replid": "second"}, False, id="copy of another stream"),
    ],
)
async def test_data_is_unsaved_only_during_the_rewrite_after_a_whole_copy(
    rewrite: str, changes: dict[str, object], expected: bool
) -> None:
    redis = Redis(Path(), "", "pod-0")
    assert await is_saved(redis)
    for _ in range(2):
        assert await is_saved(redis, **changes, **{rewrite: 1}) == expected
    assert await is_saved(redis, **changes)


async def test_new_keeper_assumes_that_a_rewrite_follows_a_whole_copy() -> None:
    assert not await is_saved(Redis(Path(), "", "pod-0"), aof_rewrite_in_progress=1)


async def test_failed_rewrite_is_an_error_only_until_its_retry_runs() -> None:
    redis = Redis(Path(), "", "pod-0")
    with pytest.raises(OSError, match="append-only file"):
        await is_saved(redis, aof_last_bgrewrite_status="err", aof_rewrite_scheduled=1)
    assert not await is_saved(redis, aof_last_bgrewrite_status="err", aof_rewrite_in_progress=1)
