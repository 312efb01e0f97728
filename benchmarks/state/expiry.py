"""Measures whether expiry keeps up with new keys, and what it costs in a large document. Three agents run each part."""

import asyncio
import time
from uuid import uuid4

import msgspec

from benchmarks.shared.progress import say
from benchmarks.state.workload import PATIENCE_S, agents_of, take_longest_stall_ms
from raftq_k8s.cli.demo.local_cluster import LocalCluster
from raftq_k8s.client import Client

_KEYS_PER_WRITE = 10
_SHORT_PERIOD_S = 10
_LONG_PERIOD_S = 60


class ExpiryFigures(msgspec.Struct):
    seconds: float
    keys: int
    """Number of keys that were written."""
    most_keys: int
    """Highest number of keys in the document at one time."""
    longest_stall_ms: int


async def measure_steady_writes(keys_per_s: int, seconds: int, *, has_rule: bool) -> ExpiryFigures:
    """Write new keys at a fixed rate, whether or not the earlier writes have been answered."""
    say(f"writing {keys_per_s:,} keys per second {'with' if has_rule else 'without'} a rule")
    rules = f"order/={_SHORT_PERIOD_S}s" if has_rule else ""
    async with (
        agents_of(None, 3, timed=True, arguments=("--expire-keys", rules)) as cluster,
        Client((await cluster.leader()).url, timeout_s=PATIENCE_S) as client,
    ):
        await take_longest_stall_ms(cluster)
        most_keys = 0
        began = time.monotonic()
        async with asyncio.TaskGroup() as writes:
            for written in range(0, keys_per_s * seconds, _KEYS_PER_WRITE):
                await asyncio.sleep(began + written / keys_per_s - time.monotonic())
                writes.create_task(client.patch({f"order/{uuid4()}": 1 for _ in range(_KEYS_PER_WRITE)}))
                if written % (10 * _KEYS_PER_WRITE) == 0:
                    most_keys = max(most_keys, await _key_count(client))
        return await _figures(cluster, began, keys_per_s * seconds, most_keys)


async def measure_large_document(keys: int) -> dict[str, ExpiryFigures]:
    """Let the leader search the keys for one that is due, and then delete them all."""
    async with (
        agents_of(None, 3, timed=True, arguments=("--expire-keys", f"order/={_LONG_PERIOD_S}s")) as cluster,
        Client((await cluster.leader()).url, timeout_s=PATIENCE_S) as client,
    ):
        say(f"storing {keys:,} keys")
        await client.put("order/first", 1)
        await asyncio.sleep(_LONG_PERIOD_S / 3)  # this write's age starts a search before the other keys are due
        await client.replace({f"order/{number:032x}": 1 for number in range(keys)})
        await asyncio.sleep(_LONG_PERIOD_S / 6)  # the agents write their snapshots
        await take_longest_stall_ms(cluster)
        began = time.monotonic()
        await asyncio.sleep(_LONG_PERIOD_S * 3 / 4)
        figures = {"search": await _figures(cluster, began, keys, await _key_count(client))}

        async def wait_for_fewer_keys(count: int) -> None:
            async def has_fewer() -> bool:
                return await _key_count(client) < count

            await cluster.until(has_fewer, "the keys to expire", PATIENCE_S)

        say("waiting for their deletion")
        await wait_for_fewer_keys(keys)
        began = time.monotonic()
        await wait_for_fewer_keys(1)
        return figures | {"deletion": await _figures(cluster, began, keys, keys)}


async def _key_count(client: Client) -> int:
    document = (await client.status()).document
    return 0 if document is None else document.key_count


async def _figures(cluster: LocalCluster, began: float, keys: int, most_keys: int) -> ExpiryFigures:
    return ExpiryFigures(round(time.monotonic() - began, 1), keys, most_keys, await take_longest_stall_ms(cluster))
