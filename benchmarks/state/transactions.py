"""Compares raftq's transactions with and without a term, and etcd's transactions that only an elected client can make.

Each transaction puts 256 bytes under one of 1,000 keys. The workloads take turns in short rounds, so that changes in
the machine's speed affect all of them. etcd answers a failed guard with the status 200, so a response alone proves no
write: each round is checked against the stored data.
"""

import base64
import json
from collections.abc import Sequence
from contextlib import AsyncExitStack
from itertools import cycle, islice, permutations
from statistics import mean, median
from typing import Any, NamedTuple, Protocol

import msgspec

from benchmarks.shared.agents import running_agents
from benchmarks.shared.load import MeasuredLoad, load
from benchmarks.shared.peers import etcd_bytes, three_etcds
from raftq_k8s.cli.bench import KEYS, VALUE, BenchRequest, LoadFailed, Server, fill
from raftq_k8s.cli.demo.local_cluster import HOST
from raftq_k8s.client.http import HttpRequest, HttpTransport, NoResponse, RequestNotSent

_ROUND_S = 1
_TIMEOUT_S = 10.0
_ETCD_LEASE_S = 86_400
"""Longer than a run, so that etcd has no renewals to handle."""
_PREFIX = "raftq-bench-"
_KEYS = [f"{_PREFIX}{number:04d}" for number in range(KEYS)]


class TransactionRate(msgspec.Struct):
    workload: str
    clients: int
    per_second: int
    percent: int
    """The rate as a percentage of that of raftq's transactions without a term."""
    slowest_round: int
    fastest_round: int
    p99_ms: float
    """The median of the rounds' 99th percentiles."""
    tool: str


class StoredValues(NamedTuple):
    revision: int
    values: list[str]


class _Writer(Protocol):
    name: str
    server: Server

    def request(self, key: str, value: str) -> BenchRequest: ...

    async def stored(self) -> StoredValues:
        """Read all of the benchmark's keys with a linearizable read."""


class _RaftqWriter:
    def __init__(self, server: Server, term: int | None) -> None:
        self.name = "raftq without a term" if term is None else "raftq with a term"
        self.server = server
        self._guard = {} if term is None else {"term": term}

    def request(self, key: str, value: str) -> BenchRequest:
        body = {**self._guard, "do": [{"put": key, "value": value}]}
        return BenchRequest("POST", "/v1/transactions", json.dumps(body))

    async def stored(self) -> StoredValues:
        found = await _call(self.server, HttpRequest("GET", "/v1/data", {"prefix": _PREFIX}))
        return StoredValues(found["revision"], [each["value"] for each in found["keys"].values()])


class _EtcdWriter:
    """Guards each write as `Election.Proclaim` of etcd's client does: by the creation revision of the leader's key."""

    def __init__(self, server: Server, leader_key: str, created: int) -> None:
        self.name = "etcd with a guard"
        self.server = server
        self._guard = {"key": leader_key, "target": "CREATE", "result": "EQUAL", "create_revision": created}

    def request(self, key: str, value: str) -> BenchRequest:
        put = {"key": etcd_bytes(key), "value": etcd_bytes(json.dumps(value))}
        body = {"compare": [self._guard], "success": [{"request_put": put}]}
        return BenchRequest("POST", "/v3/kv/txn", json.dumps(body))

    async def stored(self) -> StoredValues:
        found = await _post(self.server, "/v3/kv/range", key=etcd_bytes(_PREFIX), range_end=etcd_bytes(f"{_PREFIX}~"))
        values = [json.loads(base64.b64decode(each["value"])) for each in found.get("kvs", [])]
        return StoredValues(int(found["header"]["revision"]), values)


async def measure_transactions(clients: Sequence[int], seconds: float, peers: Sequence[str]) -> list[TransactionRate]:
    """Run each workload for `seconds` in total with each number of clients. Raises `LoadFailed` or `ClusterFailed`."""
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(running_agents())
        leader = Server(HOST, (await cluster.leader()).http_port)
        status = await _call(leader, HttpRequest("GET", "/v1/leader"))
        writers: list[_Writer] = [_RaftqWriter(leader, None), _RaftqWriter(leader, status["term"])]
        if "etcd" in peers:
            writers.append(await _campaign(Server(HOST, await stack.enter_async_context(three_etcds()))))
        for writer in writers:
            await fill(writer.server, [writer.request(key, VALUE) for key in _KEYS])
        return [row for count in clients for row in await _take_turns(writers, count, round(seconds / _ROUND_S))]


async def _campaign(server: Server) -> _EtcdWriter:
    lease = await _post(server, "/v3/lease/grant", TTL=_ETCD_LEASE_S)
    won = await _post(server, "/v3/election/campaign", name=etcd_bytes("election"), lease=lease["ID"])
    return _EtcdWriter(server, won["leader"]["key"], int(won["leader"]["rev"]))


async def _take_turns(writers: Sequence[_Writer], clients: int, rounds: int) -> list[TransactionRate]:
    """Measure the writers in every order in turn. The first writer is the baseline of the percentages."""
    loads: dict[str, list[MeasuredLoad]] = {writer.name: [] for writer in writers}
    for order in islice(cycle(permutations(writers)), rounds):
        for writer in order:
            loads[writer.name].append(await _run_round(writer, clients))
    baseline = mean(each.per_second for each in loads[writers[0].name])
    return [_summarize(name, clients, measured, baseline) for name, measured in loads.items()]


def _summarize(name: str, clients: int, loads: Sequence[MeasuredLoad], baseline: float) -> TransactionRate:
    rates = [each.per_second for each in loads]
    return TransactionRate(
        workload=name,
        clients=clients,
        per_second=round(mean(rates)),
        percent=round(100 * mean(rates) / baseline),
        slowest_round=min(rates),
        fastest_round=max(rates),
        p99_ms=round(median(each.p99_ms for each in loads), 2),
        tool=loads[0].tool,
    )


async def _run_round(writer: _Writer, clients: int) -> MeasuredLoad:
    before = (await writer.stored()).revision
    value = str(before).ljust(len(VALUE), "v")  # no earlier round has written this value
    measured = await load(writer.server, [writer.request(key, value) for key in _KEYS], clients, _ROUND_S)
    after = await writer.stored()
    check_applied(writer.name, measured, after.revision - before, after.values.count(value))
    return measured


def check_applied(name: str, measured: MeasuredLoad, revisions: int, changed_keys: int) -> None:
    """Raise `LoadFailed` unless a round's new revisions and changed keys account for its rate."""
    writes = measured.per_second * _ROUND_S
    if measured.failed or not writes:
        raise LoadFailed(
            f"{name}: {measured.failed} requests failed at {measured.per_second} per second; the leader may have "
            "changed or stalled, so repeat the run on an idle machine"
        )
    if revisions < writes or changed_keys < min(writes, KEYS):
        raise LoadFailed(f"{name}: {writes} responses made only {revisions} revisions, and changed {changed_keys} keys")


async def _post(server: Server, path: str, **fields: object) -> Any:
    return await _call(server, HttpRequest("POST", path, body=json.dumps(fields).encode()))


async def _call(server: Server, request: HttpRequest) -> Any:
    try:
        async with HttpTransport() as http:
            response = await http.send(f"http://{server.host}:{server.port}", request, _TIMEOUT_S)
    except (RequestNotSent, NoResponse) as error:
        raise LoadFailed(f"{request.path} got no response: {error}") from error
    if response.status != 200:
        raise LoadFailed(f"{request.path} failed with the status {response.status}: {response.body.decode()}")
    return json.loads(response.body)
