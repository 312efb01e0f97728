"""Real members in this process, each with a transport, the controller of elections and an HTTP API on loopback."""

import asyncio
import contextlib
from types import SimpleNamespace

from aiohttp import ClientSession, TCPConnector

from raftq_k8s import Raftq, RaftqOptions
from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpLimits
from raftq_k8s.features.singletons.coordinator import USUAL_LEASE, NamespaceLimits
from raftq_k8s.features.singletons.election_controller import Elections
from raftq_k8s.features.singletons.tokens.pod_tokens import InvalidPodToken, PodIdentity
from raftq_k8s.raft.bootstrap import BootstrapRule
from raftq_k8s.storage.volume import MemoryVolume
from raftq_k8s.transport.websocket import WebsocketTransport
from raftq_k8s.util.boottime import boottime
from tests.support.api.fake_raftq import fake_operator
from tests.support.api.features import api_with_features
from tests.support.waiting import until

OPTIONS = RaftqOptions(minimum_election_time=1500, maximum_election_time=3000)
"""So long that a busy machine causes no election. The tests change the leader by a transfer."""


class FakeTokens:
    """Tokens are `NAMESPACE.POD.UID`."""

    async def verify(self, token):
        if token == "no.valid.token":
            raise InvalidPodToken("it has expired")
        return PodIdentity(*token.split("."))

    async def verify_namespace(self, token):
        return (await self.verify(token)).namespace


class ElectionMember:
    def __init__(self, name, names, clock, limits, http_limits, auth, http_address):
        self.name = name
        self.transport = WebsocketTransport(name, "127.0.0.1", 0)
        self.node = Raftq(
            OPTIONS if len(names) > 1 else RaftqOptions(),
            volume=MemoryVolume(name),
            transport=self.transport,
            bootstrap_rule=BootstrapRule(names, proposer=names[0]),
            http_address=http_address,
        )
        self.elections = Elections(self.node, self.node.options.minimum_election_time, clock=clock, limits=limits)
        pods = SimpleNamespace(**{**vars(fake_operator()), "tokens": FakeTokens()})
        parts = AgentParts(operator=pods, transport=self.transport)
        self.api = api_with_features(
            self.node, "127.0.0.1", 0, parts=parts, auth=auth, limits=http_limits, elections=self.elections
        )

    async def send(self, method, path, body=None, *, token=None, headers=None, source="127.0.0.1"):
        """Send a request on a connection of its own, from the address `source`."""
        headers = (headers or {}) | ({"Authorization": f"Bearer {token}"} if token else {})
        async with (
            ClientSession(connector=TCPConnector(local_addr=(source, 0))) as session,
            session.request(method, f"http://127.0.0.1:{self.api.port}{path}", json=body, headers=headers) as response,
        ):
            is_json = "json" in response.content_type
            answer = await response.json(content_type=None) if is_json else await response.text()
            return SimpleNamespace(status=response.status, headers=response.headers, body=answer)

    async def ask(self, action, body, election="orders", **options):
        return await self.send("POST", f"/v1/elections/{election}/{action}", body, **options)

    async def start_program(self, key, election="orders", *, token=None, **body):
        """Join and renew, and return the body for further renewals."""
        joined = await self.ask("join", {"key": key, "hold_ms": 20_000, **body}, election, token=token)
        assert joined.status == 200, joined.body
        held = {"token": joined.body["token"], "key": key, "namespace": joined.body["namespace"]}
        assert (await self.ask("renew", held, election)).body["lease_ms"] > 0
        return held


class ElectionMembers:
    def __init__(self):
        self.members = []
        self.ahead = 0.0

    def clock(self):
        return boottime() + self.ahead

    @property
    def leader(self):
        return next((each for each in self.members if each.node.leadership().established), None)

    @property
    def followers(self):
        return [each for each in self.members if each is not self.leader]

    def waiting(self):
        return [pod for each in self.leader.elections.list() for pod in each.waiting]

    async def all_follow(self):
        await until(
            lambda: self.leader and {each.node.leadership().leader for each in self.members} == {self.leader.name},
            "all members to know the leader",
        )


@contextlib.asynccontextmanager
async def election_members(count=3, *, limits=None, http_limits=None, auth=None, http_address="127.0.0.1:1"):
    """Yield a cluster that may start programs at once. `http_address` is what its members advertise."""
    cluster, names = ElectionMembers(), [f"raftq-{ordinal}" for ordinal in range(count)]
    options = limits or NamespaceLimits(), http_limits or HttpLimits(), auth or Authorizer("127.0.0.1"), http_address
    async with contextlib.AsyncExitStack() as stack:
        for name in names:
            member = ElectionMember(name, names, cluster.clock, *options)
            await member.node.dispatch("serviceStarted", {"node": {"id": name, "time": 1}})
            stack.push_async_callback(member.node.destroy)
            await member.api.start()
            stack.push_async_callback(member.api.close)
            stack.callback(asyncio.create_task(member.elections.run()).cancel)
            for other in cluster.members:
                other.transport.peer_discovered(name, "127.0.0.1", member.transport.port)
                member.transport.peer_discovered(other.name, "127.0.0.1", other.transport.port)
            cluster.members.append(member)
        await cluster.all_follow()
        cluster.leader.elections.list()  # it has seen its election
        cluster.ahead = USUAL_LEASE  # for which a new cluster waits
        yield cluster
