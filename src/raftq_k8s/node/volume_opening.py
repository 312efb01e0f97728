"""Opens a node's storage without blocking the event loop."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial

from raftq_k8s.raft.persistence import Restored
from raftq_k8s.storage.persist_agent import PersistAgentVolume
from raftq_k8s.storage.volume import Volume


async def open_volume(
    volume: Volume | PersistAgentVolume, cleanup: AsyncExitStack, is_stopped: Callable[[], bool]
) -> Restored:
    """Return the volume's content, and add its closing to `cleanup`. `is_stopped` refers to the node."""
    if isinstance(volume, PersistAgentVolume):
        restored = await volume.open(is_stopped)
        cleanup.push_async_callback(volume.close)
        return restored
    opening = asyncio.create_task(asyncio.to_thread(volume.open))
    try:
        restored = await asyncio.shield(opening)
    except asyncio.CancelledError:
        opening.add_done_callback(partial(_close_unused, volume))  # the thread is still opening it
        raise
    cleanup.push_async_callback(asyncio.to_thread, volume.close)
    return restored


def _close_unused(volume: Volume, opening: "asyncio.Task[Restored]") -> None:
    if not opening.cancelled() and opening.exception() is None:
        opening.get_loop().run_in_executor(None, volume.close)
