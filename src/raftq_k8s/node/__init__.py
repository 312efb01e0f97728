"""A single node: the public class `Raftq` starts a `RunningNode`, which runs the pure `Driver` on asyncio.

A client's `PUT /v1/data/{key}` takes this path on the leader:

1. `api/data.py`, `api/document_writer.py`: the handler awaits `Raftq.submit`.
2. `node/running_node.py`: the command is batched with all others that arrive before the next turn of the event loop.
3. `node/driver.py`, `node/proposals.py`: the batch is proposed. A follower would forward it to the leader.
4. `raft/consensus.py`, `raft/replication.py`: the batch is appended to the log.
5. `raft/state.py`: one output holds the messages to the followers and the write to the volume.
6. `node/driver_io.py`: `transport/websocket.py` sends the messages, then `storage/sqlite.py` gets the write.
7. Acknowledgements of a quorum advance the commit index, and `state/machine.py` applies the command.
8. `PendingProposals.committed` resolves the call with the result, and the handler responds.
"""
