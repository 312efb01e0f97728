"""Nodes with the default options on a slow network, connected through the public API only. Time is simulated."""

import asyncio
import json
import random
from functools import partial

from raftq_k8s import MemoryVolume, Raftq, RaftqOptions, RaftRole
from tests.support.fake_time import clock
from tests.support.raft.event_bus_cluster import EVENTS
from tests.support.waiting import until


class JsonStore:
    """A persist agent whose calls take time."""

    def __init__(self, persist_s=0.002):
        self.texts = {}
        self.persist_s = persist_s
        self.restore_s = 0.0

    async def persist(self, node, data):
        await asyncio.sleep(self.persist_s)
        self.texts[node.id] = json.dumps(data)

    async def restore(self, node):
        return await asyncio.sleep(self.restore_s, json.loads(self.texts.get(node.id, "null")))


def start_node(node, name):
    return node.dispatch("serviceStarted", {"node": {"id": name, "time": 1}})


class LibraryNetwork:
    def __init__(self, names="abc", *, store=None, round_trip_s=0.01, loss=0.0, seed=0, on_role=None, awaits=False):
        """`on_role(node, role)` is each node's listener. If `awaits` is true, the senders wait for their requests."""
        self.names = names
        self.nodes = {}
        self.cut = set()
        self.wires = EVENTS
        self.decode = json.loads
        self.store = store
        self._round_trip_s = round_trip_s
        self._loss = loss
        self._random = random.Random(seed)
        self._on_role = on_role
        self._awaits = awaits
        self.volumes = {}
        self._requests = set()

    async def __aenter__(self):
        await asyncio.gather(*map(self.start, self.names))
        return self

    async def __aexit__(self, *_):
        await asyncio.gather(*map(self.stop, self.nodes))

    async def start(self, name, known=None):
        options = RaftqOptions(bootstrap=name == "a" and known is None, persist_agent=self.store)
        volume = None if self.store else self.volumes.setdefault(name, MemoryVolume(name))
        node = Raftq(options, volume=volume, clock=clock)
        for sent, received in self.wires.items():
            node.subscribe(sent, partial(self._post if self._awaits else self._send, name, received))
        if self._on_role:
            node.subscribe("roleChanged", partial(self._on_role, node))
        for other in self.names if known is None else known:
            await node.dispatch("ackNode", {"id": other, "time": 1})
        await start_node(node, name)
        self.nodes[name] = node
        return node

    async def stop(self, name):
        await self.nodes.pop(name).destroy()

    async def restart(self, names):
        await asyncio.gather(*map(self.stop, names))
        await asyncio.gather(*map(self.start, names))

    async def find(self, condition):
        """Wait for a node that meets the condition."""
        await until(lambda: any(map(condition, self.nodes.values())))
        return next(filter(condition, self.nodes.values()))

    async def leader(self):
        return await self.find(lambda node: node.get_role() is RaftRole.LEADER)

    async def follower(self):
        return await self.find(lambda node: node.get_leader() not in (None, node.get_node().id))

    def _send(self, *arguments):
        request = asyncio.create_task(self._post(*arguments))
        self._requests.add(request)
        request.add_done_callback(self._requests.discard)

    async def _post(self, source, event, message):
        one_way_s = self._round_trip_s * self._random.uniform(0.4, 0.6)
        await asyncio.sleep(one_way_s)
        destination = message["destination"]["id"]
        [copies] = self._random.choices((0, 1, 2), (self._loss, 1, self._loss))
        for _ in range(copies):
            if destination in self.nodes and not self.cut & {source, destination}:
                await self.nodes[destination].dispatch(event, self.decode(json.dumps(message)))
        if self._awaits:
            await asyncio.sleep(one_way_s)
