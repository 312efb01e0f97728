import asyncio

import pytest

from raftq_k8s import MemoryVolume, PutKey, Raftq, RaftqOptions


async def test_write_from_another_event_loop_is_refused_and_has_no_effect():
    node = Raftq(RaftqOptions(bootstrap=True), volume=MemoryVolume("a"))
    await node.dispatch("serviceStarted", {"node": {"id": "a", "time": 1}})
    await node.read(60)
    with pytest.raises(RuntimeError):
        await asyncio.to_thread(asyncio.run, node.submit(PutKey("refused", b"1"), 60))
    await node.submit(PutKey("later", b"2"), 60)
    assert node.get_data() == {"later": 2}
    await node.destroy()
