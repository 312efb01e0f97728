"""Bootstrap controllers with a fake Kubernetes API that fails, loses responses and is written to by others."""

import asyncio
import contextlib
import itertools
import json
import math
import shlex
from collections.abc import AsyncIterator, Callable
from copy import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from raftq_k8s.controllers import auth_secret
from raftq_k8s.controllers.bootstrap.controller import BootstrapController, BootstrapTimings
from raftq_k8s.controllers.bootstrap.record import ClusterNode, RecoveryRecord
from raftq_k8s.controllers.bootstrap.replacement import ReplacementWatch
from raftq_k8s.controllers.pods.readiness import PodReadiness
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.resources import CONFIG_MAPS
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import UNSTARTED, NodeStatus
from raftq_k8s.raft.bootstrap import Bootstrap, BootstrapRule, RecordFound, RecordLookup, RecordUnavailable
from raftq_k8s.raft.membership import BootstrapRecord, Hello, Identity, Member
from raftq_k8s.raft.types import BootId, ClusterId, Generation, Incarnation, MemberId, Term
from tests.support.kube.closed_port import closed_port
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.logged import logged
from tests.support.kube.operators import context_for, context_of_fakes
from tests.support.kube.overload import Overload

NAMES = tuple(MemberId(f"raftq-{ordinal}") for ordinal in range(3))
RULE = BootstrapRule(NAMES, NAMES[0], external_record=True)
CONFIG_MAP = "raftq-bootstrap"
REMOVE_CLUSTER = """--patch '{"data":{"cluster":null}}'"""
LOGGER = "controllers.bootstrap.controller"
LEADERLESS_MS = 5000.0
FAST = BootstrapTimings(poll=0.002, upkeep=0.002, lookup=0.01, check=60, retry=0.01)


def identity(name: str) -> Identity:
    return Identity(None, MemberId(name), Incarnation(f"volume-{name}"), Generation(1), BootId("boot"))


class FakeNode:
    """A blank node with Raft's own bootstrap rule, until a test gives it a cluster."""

    def __init__(self, name: str) -> None:
        self.bootstrap = Bootstrap(identity(name), RULE, ClusterId(f"by-{name}"), Term(1))
        self.leading_term: Term | None = None
        self.leaderless = False
        self.is_withheld = False
        self.waiting_for: str | None = None
        self.other_clusters: dict[MemberId, ClusterId] = {}
        self.lookups: list[RecordLookup] = []
        self.polls = 0
        """How often the controller has asked for the proposal."""

    def meet(self, *names: str) -> None:
        for name in names:
            self.bootstrap.handshake(Hello(1, 1, identity(name), None, ""))

    def belong_to(self, record: BootstrapRecord) -> None:
        self.bootstrap.record = record

    @property
    def bootstrap_record(self) -> BootstrapRecord | None:
        return self.bootstrap.record

    @property
    def bootstrap_proposal(self) -> BootstrapRecord | None:
        self.polls += 1
        return self.bootstrap.proposal

    @property
    def blank_nodes(self) -> frozenset[Member]:
        return self.bootstrap.blank_nodes

    def withhold_leadership(self, is_withheld: bool) -> None:
        self.is_withheld = is_withheld

    def observe_bootstrap(self, lookup: RecordLookup) -> None:
        self.lookups.append(lookup)
        self.bootstrap.record_looked_up(lookup)

    def status(self) -> NodeStatus:
        leads = self.leading_term is not None and not self.is_withheld
        return replace(
            UNSTARTED,
            cluster=self.bootstrap.record.cluster if self.bootstrap.record else None,
            waiting_for=self.waiting_for,
            term=self.leading_term or Term(1),
            established=leads,
            quorum_left_ms=100.0 if leads else 0.0,
            leader=None if self.leaderless else MemberId("raftq-1"),
            leaderless_ms=LEADERLESS_MS if self.leaderless else 0.0,
            other_clusters=dict(self.other_clusters),
        )


class Controlled:
    """A node with its controller."""

    def __init__(
        self, url: str, name: str, timings: BootstrapTimings = FAST, recovered: RecoveryRecord | None = None
    ) -> None:
        self.node = FakeNode(name)
        self.joined: list[ClusterId] = []
        self.is_leader_labelled = True
        self.client = KubeClient(KubeClientConfig(url, "test"), first_limit_s=1)
        self.watch = ReplacementWatch(cast(Raftq, self.node))
        context = context_of_fakes(
            self.client,
            self.node,
            {PodReadiness: SimpleNamespace(pod=self._watched_pod)},
            {"leaderless_ms": LEADERLESS_MS, "recovered": recovered, "new_cluster_if_empty": False},
            join_recovered=self.joined.append,
            replacement=self.watch,
        )
        self.metrics = context.manager.metrics["bootstrap"]
        self.controller = BootstrapController(context, timings=timings)
        self.task: asyncio.Task[None] | None = None

    def _watched_pod(self, name: str) -> SimpleNamespace:
        return SimpleNamespace(metadata=SimpleNamespace(role="leader" if self.is_leader_labelled else "follower"))

    def start(self) -> None:
        self.task = asyncio.create_task(self.controller.run())

    async def stop(self) -> None:
        if self.task is not None:
            self.task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self.task
        await self.client.close()

    def reports(self, kind: type[RecordFound | RecordUnavailable], named: str) -> Callable[[], bool]:
        """Return a condition: the last lookup is of this kind, and the node's status names the given value."""
        lookups = self.node.lookups
        return lambda: bool(lookups) and isinstance(lookups[-1], kind) and named in self.node.bootstrap.waiting_for


Create = Callable[..., Controlled]


@pytest.fixture
async def api() -> AsyncIterator[FakeKubeApi]:
    async with FakeKubeApi() as fake:
        fake.create_config_map(CONFIG_MAP)
        fake.scale(len(NAMES))
        yield fake


@pytest.fixture
async def create(api: FakeKubeApi) -> AsyncIterator[Create]:
    created: list[Controlled] = []

    def create_one(name: str, *, meets: tuple[str, ...] = (), **options: Any) -> Controlled:
        created.append(Controlled(options.pop("url", api.url), name, **options))
        created[-1].node.meet(*meets)
        return created[-1]

    yield create_one
    for each in created:
        await each.stop()


def data(api: FakeKubeApi) -> dict[str, str]:
    found: dict[str, str] = api.config_maps[CONFIG_MAP].get("data", {})
    return found


def record(cluster: str = "mine", first_term: int = 1) -> BootstrapRecord:
    members = tuple(Member(name, Incarnation(f"volume-{name}")) for name in NAMES)
    return BootstrapRecord(ClusterId(cluster), members, Term(first_term))


def further_reads(api: FakeKubeApi, count: int = 2) -> Callable[[], bool]:
    """Condition that the ConfigMap was read that many times from now on."""
    before = len(api.statuses("GET"))
    return lambda: len(api.statuses("GET")) >= before + count


OTHERS = ("raftq-1", "raftq-2")


# --------------------------------------------------------------------------------------------------------- blank nodes


async def test_blank_member_waits_as_a_busy_api_asks(api: FakeKubeApi, create: Create, overload: Overload) -> None:
    overload.begin("GET", CONFIG_MAP)
    member = create("raftq-0", meets=OTHERS)
    member.start()
    assert await overload.is_obeyed()
    await api.until(lambda: member.node.bootstrap_record)


async def test_all_members_adopt_the_recorded_cluster(api: FakeKubeApi, create: Create) -> None:
    members = [create(name, meets=tuple(other for other in NAMES if other != name)) for name in NAMES]
    for member in members:
        member.start()
    await api.until(lambda: all(member.node.bootstrap_record for member in members))
    clusters = {found.cluster for member in members if (found := member.node.bootstrap_record)}
    assert clusters == {data(api)["cluster"]} == {"by-raftq-0"}
    assert api.statuses("PATCH") == [200]


async def test_nothing_is_written_until_all_members_are_present(api: FakeKubeApi, create: Create) -> None:
    lowest = create("raftq-0", meets=("raftq-1",))
    lowest.start()
    await api.until(further_reads(api, 3))
    assert api.patches == []
    lowest.node.meet("raftq-2")
    await api.until(lambda: lowest.node.bootstrap_record)
    assert json.loads(data(api)["record"])["members"].keys() == set(NAMES)


def create_earlier_record(api: FakeKubeApi, cluster: str = "first") -> None:
    """The bootstrap record as the first 0.1.0 release wrote it."""
    members = json.dumps({"members": {name: f"lost-{name}" for name in NAMES}, "firstTerm": 1})
    api.create_config_map("raftq-birth", cluster=cluster, birth=members, term="7", former="older,old")


async def test_record_of_an_earlier_release_prevents_a_second_cluster(api: FakeKubeApi, create: Create) -> None:
    create_earlier_record(api)
    api.before = change_once(api)
    lowest = create("raftq-0", meets=OTHERS)
    lowest.start()
    await api.until(lowest.reports(RecordFound, REMOVE_CLUSTER))
    assert lowest.node.lookups[-1].record.cluster == "first"
    assert (data(api)["cluster"], data(api)["term"], data(api)["recovered-from"]) == ("first", "7", "older,old")
    assert lowest.node.bootstrap_record is None


def change_once(api: FakeKubeApi) -> Callable[[Any, Any], None]:
    """Another process changes the ConfigMap before the first write."""

    def change(request: Any, body: Any) -> None:
        if request.method == "PATCH" and not api.patches:
            api.config_maps[CONFIG_MAP]["metadata"]["resourceVersion"] = "9999"

    return change


async def test_person_decides_that_a_new_cluster_follows_that_of_an_earlier_release(
    api: FakeKubeApi, create: Create
) -> None:
    create_earlier_record(api)
    lowest = create("raftq-0", meets=OTHERS)
    lowest.start()
    await api.until(lowest.reports(RecordFound, REMOVE_CLUSTER))
    del data(api)["cluster"]  # as the message says
    await api.until(lambda: lowest.node.bootstrap_record)
    assert lowest.node.bootstrap_record == record("by-raftq-0", 8)


async def test_leader_continues_the_record_of_an_earlier_release(api: FakeKubeApi, create: Create) -> None:
    create_earlier_record(api, "mine")
    leader = create("raftq-0")
    leader.node.belong_to(record("mine"))
    leader.node.leading_term = Term(9)
    leader.start()
    await api.until(lambda: data(api).get("term") == "9")
    assert (data(api)["cluster"], data(api)["recovered-from"]) == ("mine", "older,old")


@pytest.mark.parametrize("status", [403, 500])
async def test_only_a_denied_right_counts_as_no_earlier_record(api: FakeKubeApi, create: Create, status: int) -> None:
    api.refuse = lambda request: status if request.path.endswith("raftq-birth") else None
    lowest = create("raftq-0", meets=OTHERS)
    lowest.start()
    await api.until(lambda: lowest.node.lookups)
    assert (lowest.node.bootstrap_record is not None) == (status == 403)


async def test_outdated_proposal_is_not_written(api: FakeKubeApi, create: Create) -> None:
    lowest = create("raftq-0", meets=OTHERS)
    existing = replace(record("existing"), members=(Member(NAMES[2], Incarnation("its old volume")),))

    def return_with_a_cluster(request: Any, body: Any) -> None:
        """While the ConfigMap is read, a member returns with the volume of an existing cluster."""
        process = replace(identity("raftq-2"), cluster=existing.cluster)
        lowest.node.bootstrap.handshake(Hello(1, 1, process, existing, ""))

    api.before = return_with_a_cluster
    lowest.start()
    await api.until(further_reads(api, 3))
    assert api.patches == []
    assert lowest.node.bootstrap_record is None


async def test_record_of_a_faster_writer_is_adopted(api: FakeKubeApi, create: Create) -> None:
    slower = create("raftq-0", meets=OTHERS)
    raced = asyncio.Event()

    def write_first(request: Any, body: Any) -> None:
        """Another process writes after this one has read and before it writes."""
        if request.method == "PATCH" and not raced.is_set():
            raced.set()
            members = {name: f"volume-{name}" for name in NAMES}
            api.config_maps[CONFIG_MAP]["data"] = {
                "cluster": "faster",
                "record": json.dumps({"members": members, "firstTerm": 1}),
                "term": "1",
            }
            api.config_maps[CONFIG_MAP]["metadata"]["resourceVersion"] = "9999"

    api.before = write_first
    slower.start()
    await api.until(lambda: slower.node.bootstrap_record)
    assert api.statuses("PATCH") == [409]
    assert slower.node.bootstrap_record == record("faster")


async def test_member_that_is_not_in_the_record_does_not_bootstrap(api: FakeKubeApi, create: Create) -> None:
    members = {"raftq-0": "lost-volume", "raftq-1": "volume-raftq-1", "raftq-2": "volume-raftq-2"}
    api.create_config_map(CONFIG_MAP, cluster="first", record=json.dumps({"members": members, "firstTerm": 1}))
    replaced = create("raftq-0", meets=OTHERS)
    replaced.start()
    await api.until(further_reads(api))
    assert replaced.node.bootstrap_record is None
    assert api.patches == []


async def test_write_with_a_lost_response_counts_when_it_is_read(api: FakeKubeApi, create: Create) -> None:
    lowest = create("raftq-0", meets=OTHERS)

    def lose_responses_to_writes(request: Any, body: Any) -> None:
        api.lose_answers = request.method == "PATCH"

    api.before = lose_responses_to_writes
    lowest.start()
    await api.until(lambda: lowest.node.bootstrap_record)
    assert api.statuses("PATCH") == [200], "it must not be written a second time"
    assert lowest.node.bootstrap_record == record(data(api)["cluster"])


async def test_late_write_changes_nothing_after_another_has_won(api: FakeKubeApi, create: Create) -> None:
    held: list[dict[str, Any]] = []
    api.before = lambda request, body: held.append(body) if request.method == "PATCH" else None
    winner = create("raftq-0", meets=OTHERS)
    winner.start()
    await api.until(lambda: winner.node.bootstrap_record)
    won = dict(data(api))
    with contextlib.suppress(Exception):
        await winner.client.patch(CONFIG_MAPS, CONFIG_MAP, {**held[0], "data": {"cluster": "late"}})
    assert api.statuses("PATCH") == [200, 409]
    assert data(api) == won


async def test_member_that_crashed_after_its_write_finds_the_record(api: FakeKubeApi, create: Create) -> None:
    crashed = create("raftq-0", meets=OTHERS)
    crashed.start()
    await api.until(lambda: crashed.node.bootstrap_record)
    restarted = create("raftq-0")  # alone, and blank
    restarted.start()
    await api.until(lambda: restarted.node.bootstrap_record)
    assert restarted.node.bootstrap_record == crashed.node.bootstrap_record


async def test_unrelated_changes_of_the_config_map_only_cost_a_retry(api: FakeKubeApi, create: Create) -> None:
    lowest = create("raftq-0", meets=OTHERS)

    def annotate_first(request: Any, body: Any) -> None:
        if request.method == "PATCH" and len(api.patches) < 2:
            api.config_maps[CONFIG_MAP]["metadata"]["resourceVersion"] = f"9{len(api.patches)}"

    api.before = annotate_first
    lowest.start()
    await api.until(lambda: lowest.node.bootstrap_record)
    assert api.statuses("PATCH") == [409, 409, 200]


async def test_config_map_that_changes_all_the_time_delays_the_bootstrap(
    api: FakeKubeApi, create: Create, snapshot: Callable[..., None]
) -> None:
    lowest = create("raftq-0", meets=OTHERS)
    api.refuse = lambda request: 409 if request.method == "PATCH" else None
    lowest.start()
    await api.until(lowest.reports(RecordUnavailable, CONFIG_MAP))
    snapshot(lowest.node.bootstrap.waiting_for)
    api.refuse = lambda request: None
    await api.until(lambda: lowest.node.bootstrap_record)


@pytest.mark.parametrize("status", [401, 403, 404, 422, 500, 503])
@pytest.mark.parametrize("method", ["GET", "PATCH"])
async def test_nothing_is_bootstrapped_without_the_config_map(
    api: FakeKubeApi,
    create: Create,
    status: int,
    method: str,
    caplog: pytest.LogCaptureFixture,
    snapshot: Callable[..., None],
) -> None:
    lowest = create("raftq-0", meets=OTHERS)
    api.refuse = lambda request: status if request.method == method and "configmaps" in request.path else None
    lowest.start()
    await api.until(lowest.reports(RecordUnavailable, CONFIG_MAP))
    reason = lowest.node.bootstrap.waiting_for
    snapshot(reason, {api.url: "API"})
    await api.until(further_reads(api))
    assert lowest.node.bootstrap_record is None
    assert data(api) == {}
    assert logged(caplog, LOGGER) == [reason], "logged once, not with each retry"
    api.refuse = lambda request: None
    await api.until(lambda: lowest.node.bootstrap_record)


async def test_unreachable_api_never_lets_a_cluster_be_bootstrapped(api: FakeKubeApi, create: Create) -> None:
    with closed_port() as port:
        lowest = create("raftq-0", meets=OTHERS, url=f"http://127.0.0.1:{port}")
        lowest.start()
        await api.until(lambda: len(lowest.node.lookups) > 5)
        await lowest.stop()
    assert lowest.node.bootstrap_record is None


async def test_first_term_is_above_the_terms_of_pods_and_config_map(api: FakeKubeApi, create: Create) -> None:
    api.create_config_map(CONFIG_MAP, term="12")
    api.create("raftq-1", term=40)
    api.create("raftq-2", term=7)
    api.create("other-0", term=99, ownerReferences=[])
    lowest = create("raftq-0", meets=OTHERS)
    lowest.start()
    await api.until(lambda: lowest.node.bootstrap_record)
    assert lowest.node.bootstrap_record == record("by-raftq-0", 41)
    assert data(api)["term"] == "41"


async def test_pods_that_must_not_be_read_count_as_without_term(api: FakeKubeApi, create: Create) -> None:
    api.create_config_map(CONFIG_MAP, term="12")
    api.refuse = lambda request: 403 if request.path.endswith("/pods") else None
    lowest = create("raftq-0", meets=OTHERS)
    lowest.start()
    await api.until(lambda: lowest.node.bootstrap_record)
    assert data(api)["term"] == "13"


async def test_empty_cluster_is_offered_only_once_every_pod_is_empty(api: FakeKubeApi, create: Create) -> None:
    api.create_config_map(CONFIG_MAP, cluster="lost", record='{"members":{"raftq-0":"old"},"firstTerm":1}')
    api.scale(5)
    lowest = create("raftq-0", meets=(*OTHERS, "raftq-3"))
    lowest.start()
    await api.until(lambda: lowest.node.lookups)
    assert "raftq-4 to connect" in lowest.node.bootstrap.waiting_for
    assert REMOVE_CLUSTER not in lowest.node.bootstrap.waiting_for
    lowest.node.meet("raftq-4")
    await api.until(lowest.reports(RecordFound, REMOVE_CLUSTER))


async def test_member_that_waits_to_join_reads_only_the_record(api: FakeKubeApi, create: Create) -> None:
    api.create_config_map(CONFIG_MAP, cluster="running", record='{"members":{"raftq-0":"old"},"firstTerm":1}')
    create("raftq-0").start()
    await api.until(further_reads(api, 3))
    assert {name for _, name, _ in api.requests} == {CONFIG_MAP}


async def test_first_bootstrap_does_not_read_the_statefulset(api: FakeKubeApi, create: Create) -> None:
    lowest = create("raftq-0", meets=OTHERS)
    lowest.start()
    await api.until(lambda: lowest.node.bootstrap_record)
    assert "raftq" not in {name for _, name, _ in api.requests}


@pytest.mark.parametrize("name", NAMES)
async def test_after_the_loss_of_all_volumes_a_person_decides(api: FakeKubeApi, create: Create, name: str) -> None:
    api.create_config_map(CONFIG_MAP, cluster="lost", record='{"members":{"raftq-0":"old"},"firstTerm":1}', term="30")
    member = create(name, meets=tuple(other for other in NAMES if other != name))
    member.start()
    await api.until(member.reports(RecordFound, REMOVE_CLUSTER if name == "raftq-0" else "the first pod"))
    assert "lost" in member.node.bootstrap.waiting_for
    await api.until(further_reads(api))
    assert member.node.bootstrap_record is None
    await member.client.patch(
        CONFIG_MAPS, CONFIG_MAP, {"metadata": {}, "data": {"cluster": None}}
    )  # as the message says
    if name == "raftq-0":
        await api.until(lambda: member.node.bootstrap_record)
        assert member.node.bootstrap_record == record("by-raftq-0", 31)
    else:
        await api.until(further_reads(api))
        assert member.node.bootstrap_record is None, "only the lowest name proposes a cluster"


async def test_empty_member_names_the_pods_that_it_has_seen_empty(api: FakeKubeApi, create: Create) -> None:
    api.create_config_map(CONFIG_MAP, cluster="lost", record='{"members":{"raftq-0":"old"},"firstTerm":1}')
    member = create("raftq-0", meets=(*OTHERS, "raftq-4"))
    member.start()
    await api.until(lambda: member.node.lookups)
    assert "raftq-0, raftq-1, raftq-2, raftq-4" in member.node.bootstrap.waiting_for


async def test_invalid_data_in_the_config_map_blocks_the_bootstrap(api: FakeKubeApi, create: Create) -> None:
    api.create_config_map(CONFIG_MAP, cluster="mine", record="garbage")
    lowest = create("raftq-0", meets=OTHERS)
    lowest.start()
    await api.until(lowest.reports(RecordUnavailable, """--patch '{"data":null}'"""))
    await api.until(further_reads(api))
    assert lowest.node.bootstrap_record is None
    await lowest.client.patch(CONFIG_MAPS, CONFIG_MAP, {"metadata": {}, "data": None})
    await api.until(lambda: lowest.node.bootstrap_record)


async def test_proposal_is_looked_up_at_once_and_only_once(api: FakeKubeApi, create: Create) -> None:
    """The next regular lookup is never due, so only the new proposal can cause one."""
    api.create_config_map(CONFIG_MAP, cluster="lost", record='{"members":{"raftq-0":"old"},"firstTerm":1}')
    lowest = create("raftq-0", meets=("raftq-1",), timings=BootstrapTimings(poll=0.002, lookup=math.inf))
    node = lowest.node
    lowest.start()
    await api.until(lambda: node.lookups)
    node.lookups.clear()
    node.meet("raftq-2")
    await api.until(lambda: node.lookups)
    node.lookups.clear()
    polls = node.polls
    await api.until(lambda: node.polls > polls + 5)
    assert node.lookups == []


# ------------------------------------------------------------------------------------------------- members of a cluster


def leader(create: Create, term: int = 3, **options: Any) -> Controlled:
    member = create("raftq-1", **options)
    member.node.belong_to(record())
    member.node.leading_term = Term(term)
    return member


async def test_leader_records_its_cluster_and_each_of_its_terms(api: FakeKubeApi, create: Create) -> None:
    member = leader(create, term=3)
    member.start()
    await api.until(lambda: data(api).get("term") == "3")
    assert data(api)["cluster"] == "mine"
    member.node.leading_term = Term(6)
    await api.until(lambda: data(api)["term"] == "6")
    assert api.statuses("PATCH") == [200, 200]


async def test_no_requests_while_nothing_changes(api: FakeKubeApi, create: Create) -> None:
    follower = create("raftq-2")
    follower.node.belong_to(record())
    follower.start()
    leader(create).start()
    await api.until(lambda: len(api.statuses("GET")) == 3)
    for _ in range(50):
        await asyncio.sleep(0.002)
    assert (len(api.statuses("GET")), len(api.statuses("PATCH"))) == (3, 1)


async def test_leader_fills_a_config_map_that_was_created_again(api: FakeKubeApi, create: Create) -> None:
    leader(create, timings=BootstrapTimings(poll=0.002, upkeep=0.002, check=0.02)).start()
    await api.until(lambda: data(api).get("cluster") == "mine")
    api.create_config_map(CONFIG_MAP)
    await api.until(lambda: data(api).get("cluster") == "mine")


async def test_leader_restores_the_record_and_the_secret_15_seconds_after_helm_has_replaced_them(
    api: FakeKubeApi, create: Create, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The mounted Secret keeps its values, because the kubelet needs a minute or two to update it."""
    now = 0.0
    monkeypatch.setattr(f"raftq_k8s.{LOGGER}.loop_time", lambda: now)
    credentials = {"secret": "sixteen-characters", "token": "t"}
    api.create_secret("raftq-auth", **credentials)
    for key, value in credentials.items():
        (tmp_path / key).write_text(value)
    member = leader(create, timings=BootstrapTimings(poll=0.002, upkeep=0.002))
    async with context_for(api, tmp_path, auth_secret=str(tmp_path)) as context:
        context.manager.add("bootstrap", member.controller)
        auth_secret.setup(context)
        await context.manager.get(auth_secret.AuthSecret).obtain()
        member.task = asyncio.create_task(context.manager.run())
        await api.until(lambda: member.metrics.count)
        before = dict(data(api)), dict(api.secrets["raftq-auth"]["data"])

        api.create_secret("raftq-auth")
        api.create_config_map(CONFIG_MAP)
        now += 15
        await api.until(lambda: (data(api), api.secrets["raftq-auth"].get("data")) == before)
        await member.stop()


@pytest.mark.parametrize("status", [403, 404, 500])
async def test_failed_update_is_retried_and_logged_once(
    api: FakeKubeApi, create: Create, status: int, caplog: pytest.LogCaptureFixture
) -> None:
    api.refuse = lambda request: status
    leader(create).start()
    await api.until(lambda: len(api.requests) >= 4)
    api.refuse = lambda request: None
    await api.until(lambda: data(api).get("cluster") == "mine")
    (warning,) = logged(caplog, LOGGER)
    assert CONFIG_MAP in warning
    assert str(status) in warning


@pytest.mark.parametrize("is_blank", [True, False], ids=["lookup", "update"])
async def test_failure_and_retry_count_as_reconciliations(api: FakeKubeApi, create: Create, is_blank: bool) -> None:
    member = create("raftq-0", meets=OTHERS) if is_blank else leader(create)
    api.refuse = lambda request: None if member.metrics.errors else 500
    member.start()
    await api.until(lambda: member.metrics.count == 2)
    assert (member.metrics.errors, "cluster" in data(api)) == (1, True)


async def test_deposed_leader_does_not_send_an_earlier_decision(api: FakeKubeApi, create: Create) -> None:
    member = leader(create)

    def depose(request: Any, body: Any) -> None:
        member.node.leading_term = None

    api.before = depose
    member.start()
    await api.until(lambda: api.statuses("GET"))
    for _ in range(20):
        await asyncio.sleep(0.002)
    assert api.patches == []


async def test_doubtful_facts_are_no_reason_to_write(create: Create, monkeypatch: pytest.MonkeyPatch) -> None:
    """The quorum has expired, the leader may come back, and the recovery on this volume was that of another cluster."""
    member = leader(create, recovered=RecoveryRecord(ClusterId("new"), recovered_from=ClusterId("old")))
    doubtful = replace(member.node.status(), quorum_left_ms=0.0, leader=None, leaderless_ms=LEADERLESS_MS - 1)
    monkeypatch.setattr(member.node, "status", lambda: doubtful)
    assert member.controller._cluster_node() == ClusterNode(record())


async def test_another_recorded_cluster_is_reported_once_and_kept(
    api: FakeKubeApi, create: Create, caplog: pytest.LogCaptureFixture
) -> None:
    api.create_config_map(CONFIG_MAP, cluster="other", record='{"members":{"raftq-0":"old"},"firstTerm":1}')
    leader(create, timings=BootstrapTimings(poll=0.002, upkeep=0.002, check=0.01)).start()
    await api.until(further_reads(api, 4))
    assert data(api)["cluster"] == "other"
    (warning,) = logged(caplog, LOGGER)
    for named in ("other", "mine", REMOVE_CLUSTER):
        assert named in warning


async def test_recovered_cluster_is_recorded_and_leaderless_members_of_the_old_one_join_it(
    api: FakeKubeApi, create: Create
) -> None:
    old = create("raftq-2", timings=BootstrapTimings(poll=0.002, upkeep=0.002, check=0.01))
    old.node.belong_to(record("old"))
    old.node.leading_term = Term(3)
    old.start()
    await api.until(lambda: data(api).get("cluster") == "old")
    survivor = create("raftq-0", recovered=RecoveryRecord(ClusterId("new"), recovered_from=ClusterId("old")))
    survivor.node.belong_to(record("new", 1003))
    survivor.node.waiting_for = "raftq-2 belongs to cluster old"
    survivor.start()
    old.node.leading_term = Term(4)
    await api.until(lambda: data(api)["term"] == "4")
    assert data(api)["cluster"] == "old", "it is open whether the recovered cluster counts"
    old.node.leading_term = survivor.node.waiting_for = None
    await api.until(lambda: data(api)["cluster"] == "new")
    assert (data(api)["recovered-from"], data(api)["term"]) == ("old", "1003")
    assert old.joined == [], "its own cluster may still have a leader"
    old.node.leaderless = True
    old.node.other_clusters = {NAMES[0]: ClusterId("new")}
    await api.until(lambda: old.joined)
    assert set(old.joined) == {"new"}


def record_recovery(api: FakeKubeApi) -> None:
    recovered = '{"members":{"raftq-0":"volume"},"firstTerm":1003}'
    api.create_config_map(CONFIG_MAP, cluster="new", record=recovered, **{"recovered-from": "mine"})


async def test_member_joins_a_recovered_cluster_as_soon_as_it_meets_it(api: FakeKubeApi, create: Create) -> None:
    """The next regular read is never due, so only the meeting can cause one."""
    record_recovery(api)
    old = create("raftq-1", timings=BootstrapTimings(upkeep=0.002, lookup=math.inf))
    old.node.belong_to(record())
    old.node.leaderless = True
    old.start()
    await api.until(lambda: old.metrics.count)
    assert old.joined == [], "the recovery may have been abandoned"
    old.node.other_clusters = {NAMES[0]: ClusterId("new")}
    await api.until(lambda: old.joined == ["new"])


def follower(create: Create, **options: Any) -> Controlled:
    member = create("raftq-2", **options)
    member.node.belong_to(record())
    return member


async def test_member_knows_of_its_replacement_as_soon_as_it_has_opened_its_volume(
    api: FakeKubeApi, create: Create
) -> None:
    record_recovery(api)
    member = create("raftq-2")
    await member.controller.read_before_start()
    assert member.watch.replaced is None
    member.node.belong_to(record())
    assert member.watch.replaced.new == "new"


@pytest.mark.parametrize("status", [403, 404, 500])
async def test_member_starts_if_it_cannot_read_the_config_map(api: FakeKubeApi, create: Create, status: int) -> None:
    record_recovery(api)
    api.refuse = lambda request: status
    member = follower(create)
    await member.controller.read_before_start()
    assert member.watch.replaced is None


async def test_member_starts_if_the_api_never_responds(create: Create, monkeypatch: pytest.MonkeyPatch) -> None:
    member = follower(create, timings=BootstrapTimings(start=0.01))
    monkeypatch.setattr(member.client, "get", lambda *_: asyncio.Event().wait())
    await member.controller.read_before_start()
    assert member.watch.replaced is None


async def test_running_follower_reads_only_once_its_leader_has_given_up_the_label(
    api: FakeKubeApi, create: Create, monkeypatch: pytest.MonkeyPatch
) -> None:
    record_recovery(api)
    member = follower(create, timings=BootstrapTimings(upkeep=0.002, check=0.002))
    monkeypatch.setattr(member.watch, "look_for_changes", looks := Mock(wraps=member.watch.look_for_changes))
    member.start()
    await api.until(lambda: looks.call_count > 10)
    assert member.metrics.count == 0
    member.is_leader_labelled = False
    await api.until(lambda: member.watch.replaced)


@pytest.mark.parametrize("way_back", ["the printed command", "deletion"])
async def test_follower_tells_its_listeners_when_it_is_replaced_and_when_that_ends(
    api: FakeKubeApi, create: Create, way_back: str
) -> None:
    record_recovery(api)
    member = follower(create)
    told = []
    member.watch.subscribe(lambda: told.append(member.watch.replaced))
    await member.controller.read_before_start()
    member.start()
    if way_back == "deletion":
        del api.config_maps[CONFIG_MAP]
    else:
        patch = json.loads(shlex.split(told[0].way_back)[-1])
        await member.client.patch(CONFIG_MAPS, CONFIG_MAP, {"metadata": {}, **patch})
    await api.until(lambda: len(told) == 2)
    assert (told[0].new, told[1], member.joined) == ("new", None, [])


async def test_member_stays_replaced_while_the_api_fails(api: FakeKubeApi, create: Create) -> None:
    record_recovery(api)
    member = follower(create)
    await member.controller.read_before_start()
    api.refuse = lambda request: 500
    member.start()
    await api.until(lambda: member.metrics.errors >= 2)
    assert member.watch.replaced is not None


async def test_leader_that_is_outbid_at_every_check_learns_of_its_replacement(
    api: FakeKubeApi, create: Create, monkeypatch: pytest.MonkeyPatch
) -> None:
    record_recovery(api)
    member = leader(create)
    member.node.other_clusters = {NAMES[0]: ClusterId("new")}
    status, terms = member.node.status(), itertools.count(3)
    monkeypatch.setattr(member.node, "status", lambda: replace(status, term=next(terms)))
    member.start()
    await api.until(lambda: member.watch.replaced)
