"""No argument stops an embedded node: each is accepted, or rejected with an error that names it."""

import asyncio
import inspect
import math
import random
from contextlib import suppress
from copy import replace
from datetime import timedelta
from fractions import Fraction
from functools import wraps

import msgspec
import pytest

import raftq_k8s as raftq
from raftq_k8s import BadMessage, Member, MemoryVolume, PutKey, Raftq, RaftqOptions
from raftq_k8s.client import FencingToken
from raftq_k8s.node import arguments
from raftq_k8s.node.members import Members
from raftq_k8s.node.snapshots import SnapshotBounds
from raftq_k8s.node.status import TransferCause
from raftq_k8s.raft.bootstrap import BootstrapRule, NoRecord, RecordFound, RecordUnavailable
from raftq_k8s.raft.membership import BootstrapRecord
from tests.support.fake_time import clock, run
from tests.support.raft.event_bus_cluster import EVENTS, followers, member, three
from tests.support.waiting import until

WRONG = (
    *(None, True, -1, 0, 7, 1 << 70, 2.0, 2.5, math.nan, math.inf, -math.inf, Fraction(1, 2)),
    *("", "7", "text", "\ud800", b"7", [], ["text"], {}, {"id": 5}, {1}, object(), PutKey, lambda: None, ValueError()),
)
PUBLIC_ERRORS = tuple(
    each
    for each in (getattr(raftq, name) for name in raftq.__all__)
    if isinstance(each, type) and issubclass(each, Exception)
)
BOOTSTRAP = RaftqOptions(bootstrap=True)
NEW = Member("new", "volume")
VALID = {
    "cause": [TransferCause.REQUESTED],
    "change": [
        *(raftq.AddLearner(NEW), raftq.PromoteLearner(NEW), raftq.RemoveMember(NEW), raftq.ReplaceIncarnation(NEW)),
        *(raftq.ReplaceVoters((NEW, Member("a", "other volume"))), raftq.RaiseClusterVersion(2)),
    ],
    "closed_port": [None, 8080],
    "command": [
        raftq.PutKeyIf("key", b"1", 0),
        raftq.SessionCommand(1, 1, raftq.encode_command(PutKey("key", b"1"))),
        raftq.Transaction((raftq.RevisionCondition("key", (0,)),), (PutKey("key", b"1"),)),
    ],
    "eligible": [True],
    "is_withheld": [False],
    # `serviceCrashed` is meant to stop a node, and an outgoing event reaches only the test's own listeners.
    "event": [event for event in raftq.RaftEvent if event not in ("serviceCrashed", "log", *EVENTS)],
    "index": [0],
    "listed_prefixes": [("job/",)],
    "listener": [lambda message: None],
    "lookup": [NoRecord(1), RecordFound(BootstrapRecord("id", (NEW,), 1), "advice"), RecordUnavailable("reason")],
    "message": [{"id": "new", "time": 1, "leave": False}, {"node": raftq.RaftNode("new", 1)}],
    "only_in": [None],
    "seen": [raftq.LeadershipState("follower", 0, None, False)],
    "target": [None],
    "term": [1],
    "timeout_s": [1.0],
    "version": [2],
}
"""Well-formed values by parameter name. A new parameter fails the property test until it is listed here."""

PARAMETERS = [
    pytest.param(owner, name, parameter, id=f"{name}-{parameter}")
    for owner in (Raftq, Members)
    for name, method in vars(owner).items()
    if inspect.isfunction(method) and not name.startswith("_")
    for parameter in list(inspect.signature(method).parameters)[1:]
]


def in_fake_time(test):
    @wraps(test)
    def run_test(**fixtures):
        run(test(**fixtures))

    return run_test


def with_wrong_part(value):
    """Yield copies of `value` in which one field or item, at any depth, is wrong."""

    def replacements(part):
        return (*WRONG, *with_wrong_part(part))

    if isinstance(value, msgspec.Struct):
        for field, part in msgspec.structs.asdict(value).items():
            yield from (replace(value, **{field: each}) for each in replacements(part))
    elif isinstance(value, dict):
        for key, part in value.items():
            yield from (value | {key: each} for each in replacements(part))
    elif isinstance(value, tuple):
        yield from ((each, *value[1:]) for each in replacements(value[0]))


async def start_alone(options=BOOTSTRAP, **given):
    node = Raftq(options, **{"volume": MemoryVolume(NEW.name, NEW.incarnation), "clock": clock} | given)
    await node.dispatch("serviceStarted", {"node": {"id": NEW.name, "time": 1}})
    return node


async def error_of(call, **given):
    """Return the public error that the call raises, if any. A call that waits for an event is abandoned."""
    try:
        if inspect.isawaitable(result := call(**given)):
            with suppress(TimeoutError):
                await asyncio.wait_for(result, 0.05)
    except PUBLIC_ERRORS as error:
        return error
    return None


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 6))])
@pytest.mark.parametrize(("owner", "name", "parameter"), PARAMETERS)
@in_fake_time
async def test_cluster_commits_after_wrong_arguments(owner, name, parameter, seed, tmp_path):
    choose = random.Random(seed)
    cluster, _, _ = await three()
    waiting = await start_alone(
        bootstrap_rule=BootstrapRule(("new",), "new", external_record=True), trace=tmp_path / "t"
    )
    values = [*WRONG, *(each for valid in VALID[parameter] for each in with_wrong_part(valid))]
    choose.shuffle(values)

    for value in values:
        leader = await cluster.leader()
        for node in (cluster.nodes[leader], cluster.nodes[choose.choice(followers(cluster, leader))], waiting):
            method = getattr(node if owner is Raftq else node.members, name)
            given = {each: choose.choice(VALID[each]) for each in inspect.signature(method).parameters}
            error = await error_of(method, **given | {parameter: value})
            await asyncio.sleep(0)
            assert not node.failure.done(), ascii(value)
            if isinstance(error, BadMessage) and given.get("event") != "serviceStarted":
                assert parameter in str(error)
            node.withhold_leadership(False)  # any true value is a valid flag

    await asyncio.sleep(1)
    await cluster.leader()
    for node in cluster.nodes.values():
        assert isinstance(await node.submit(raftq.ReplaceDocument(b"{}"), 5), raftq.Applied)
        msgspec.json.encode((node.status(), node.failovers(), node.members.statuses(), waiting.status()))
    assert not waiting.failure.done()
    await waiting.destroy()
    await cluster.stop()


@pytest.mark.slow
@pytest.mark.parametrize("name", [*RaftqOptions.__struct_fields__, *inspect.signature(Raftq).parameters])
@in_fake_time
async def test_wrong_setting_prevents_the_start_or_does_no_harm(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for value in WRONG:
        try:
            if name in RaftqOptions.__struct_fields__:
                rule = BootstrapRule(("new",), "new")
                node = await start_alone(RaftqOptions(**{name: value}), bootstrap_rule=rule)
            else:
                node = await start_alone(**{name: value})
        except ValueError:
            continue
        assert isinstance(await node.submit(PutKey("key", b"1"), 5), raftq.Applied), ascii(value)
        await node.destroy()


class Name(str):
    pass


@pytest.mark.parametrize("spell", [Name, raftq.RaftNode, lambda name: {"id": name}, lambda name: Member(name, "")])
@in_fake_time
async def test_transfer_accepts_a_node_as_target_and_text_as_cause(spell):
    cluster, leader, name = await three()
    target = followers(cluster, name)[-1]

    assert await leader.transfer_leadership(spell(target), None, cause="preference") == target

    await until(lambda: leader.failovers()[-1].cause == TransferCause.PREFERENCE)
    await cluster.stop()


@pytest.mark.parametrize(
    "removal",
    [
        lambda node, name: raftq.RemoveMember(name),
        lambda node, name: raftq.RemoveMember(next(each for each in node.members.statuses() if each.name == name)),
        lambda node, name: raftq.ReplaceVoters(member(node, each) for each in "abc" if each != name),
    ],
)
@in_fake_time
async def test_change_accepts_other_spellings_of_a_member(removal):
    cluster, leader, name = await three()
    removed, kept = followers(cluster, name)

    await leader.members.change(removal(leader, removed), 5)

    await until(lambda: {each.name for each in leader.members.statuses()} == {name, kept})
    await cluster.stop()


@pytest.mark.parametrize("term", ["70", 70.0, FencingToken(70)])
@in_fake_time
async def test_observed_term_becomes_an_integer(term):
    node = await start_alone()

    node.observe_term(term)

    await until(lambda: node.leadership().term >= 70)
    assert type(node.leadership().term) is int
    await node.destroy()


@in_fake_time
async def test_unusual_but_harmless_arguments_are_accepted():
    node = await start_alone(RaftqOptions(bootstrap=1, replace_dead_after=math.inf))
    node.subscribe("log", print)()
    node.observe_term(1 << 70)
    node.set_eligible("yes")

    await node.submit(raftq.Transaction([], [PutKey("key", bytearray(b"1"))]), math.inf)

    assert await node.next_applied(-1) > 0
    assert (await node.next_leadership(None)).term < 10
    assert await node.members.raise_version(2, None)
    await node.destroy()


@in_fake_time
async def test_node_object_with_a_wrong_field_does_not_start_a_node():
    node = Raftq(RaftqOptions(), volume=MemoryVolume(5050))

    with pytest.raises(BadMessage, match=r"\bid\b"):
        await node.dispatch("serviceStarted", {"node": raftq.RaftNode(5050)})


@in_fake_time
async def test_invalid_bootstrap_record_is_rejected_before_it_is_stored():
    node = await start_alone(bootstrap_rule=BootstrapRule(("new",), "new", external_record=True))

    with pytest.raises(BadMessage, match="lookup"):
        node.observe_bootstrap(RecordFound(BootstrapRecord("id", (NEW,), 0), "advice"))
    await node.destroy()


@pytest.mark.parametrize("listener", [None, lambda: None, lambda event, message: None])
def test_listener_must_take_one_message(listener):
    with pytest.raises(BadMessage, match="listener"):
        Raftq(RaftqOptions(), volume=MemoryVolume("a")).subscribe("log", listener)


@pytest.mark.parametrize(("given", "seconds"), [(2, 2), ("2.5", 2.5), (timedelta(minutes=1), 60), (-math.inf, 0)])
def test_timeout_is_converted_to_seconds(given, seconds):
    assert arguments.timeout(given) == seconds


def test_options_may_come_from_environment_variables():
    assert RaftqOptions(heartbeat="50", bootstrap="False", lease_reads="1") == RaftqOptions(50, lease_reads=True)


def test_volume_directory_may_be_a_string(tmp_path):
    volume = raftq.SqliteVolume(str(tmp_path), "a")

    assert volume.open().member == "a"
    volume.close()


def test_infinity_means_no_limit():
    options, bounds = RaftqOptions(max_voters=math.inf), SnapshotBounds(after_entries=math.inf)
    Raftq(options, volume=MemoryVolume("a"), snapshots=bounds)
    assert min(options.max_voters, bounds.after_entries) > 1e15
