"""Three nodes in one process. They elect a leader, replicate a document, and elect a new leader when the first stops.

Your program delivers the messages between the nodes. In this example, a dictionary takes the place of the network.
`MemoryVolume` loses its data when the process exits, so use `SqliteVolume(directory, member)` for durable storage.
"""

import asyncio
from typing import Any

from raftq_k8s import MemberId, MemoryVolume, Raftq, RaftqOptions, RaftRole

NAMES = ("a", "b", "c")
WIRES = {  # maps each event of the sending node to the event to dispatch on the receiving node
    "voteRequest": "voteRequestReceived",
    "voteResponse": "voteResponseReceived",
    "syncData": "dataReceived",
    "dataResponse": "dataResponseReceived",
}
network: dict[str, Raftq] = {}
elected: asyncio.Queue[str] = asyncio.Queue()


def make(name: str) -> Raftq:
    options = RaftqOptions(minimum_election_time=500, maximum_election_time=1000, bootstrap=name == "a")
    node = Raftq(options, volume=MemoryVolume(MemberId(name)))
    for sent, received in WIRES.items():

        async def carry(message: dict[str, Any], received: str = received) -> None:
            destination = network.get(message["destination"]["id"])
            if destination is not None:
                await destination.dispatch(received, message)

        node.subscribe(sent, carry)
    node.subscribe("roleChanged", lambda role: elected.put_nowait(name) if role is RaftRole.LEADER else None)
    return node


async def main() -> None:
    network.update({name: make(name) for name in NAMES})
    for name in NAMES:
        for other in set(NAMES) - {name}:
            await network[name].dispatch("ackNode", {"id": other, "time": 1})  # the other node is present
    for name in NAMES:
        await network[name].dispatch("serviceStarted", {"node": {"id": name, "time": 1}})

    first = await elected.get()
    await network[first].dispatch("replicateData", {"colour": "blue"})  # returns when a quorum has it
    print("the first leader has", network[first].get_data())

    await network.pop(first).destroy()
    second = await elected.get()
    print("the next leader has", network[second].get_data())

    for node in network.values():
        await node.destroy()


if __name__ == "__main__":
    asyncio.run(main())
