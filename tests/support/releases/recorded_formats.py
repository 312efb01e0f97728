"""Samples of everything that members store and send: one of each kind, by the number of its format.

`python -m tests.support.releases.recorded_formats` writes the file of a number that has none yet. A file that exists is
never changed: what it says was released.
"""

import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, get_args
from unittest.mock import patch
from zlib import crc32

import msgspec
from msgspec.structs import replace

from raftq_k8s.agent import failover_log, small_file, startup_tasks
from raftq_k8s.controllers.bootstrap.record import BootstrapConfigMap, RecordWrite, RecoveryRecord, record_patch
from raftq_k8s.controllers.handover.transfer_target import READY
from raftq_k8s.controllers.own_address import own_route
from raftq_k8s.controllers.pod_model import LEADER, LeaderAnnotations, ObservedPod
from raftq_k8s.controllers.pods.readiness import WatchedPod
from raftq_k8s.controllers.routing import bridge_rules
from raftq_k8s.controllers.routing.label_rules import LabelWrite, LabelWritePurpose, label_patch
from raftq_k8s.controllers.routing.slice_rules import Serving, decide_route_write
from raftq_k8s.features.application.program_claim import ProgramIdentity
from raftq_k8s.features.application.program_record import _holder
from raftq_k8s.features.leader_services import route
from raftq_k8s.features.leader_services.candidates import CandidatePod
from raftq_k8s.features.leader_services.decision import Reason
from raftq_k8s.features.singletons import coordinator
from raftq_k8s.features.singletons import election_relay as calls
from raftq_k8s.features.singletons import election_relay as relay
from raftq_k8s.kube.objects import (
    SERVICE_LABEL,
    Endpoint,
    EndpointConditions,
    EndpointPort,
    EndpointSlice,
    ObjectMeta,
    PodReference,
    Service,
    ServiceSpec,
)
from raftq_k8s.kube.slice_writes import CreateSlice, SliceWrite, WriteSlice
from raftq_k8s.node.key_ages import KeyAges
from raftq_k8s.node.status import Failover
from raftq_k8s.node.transport import ForwardResponse, PeerMessage, ProposalOutcome
from raftq_k8s.raft.config import CHECKSUM_VERSION, ELECTION_VERSION, UPLOAD_VERSION
from raftq_k8s.raft.membership import BootstrapRecord, Hello, Identity, Member, Membership
from raftq_k8s.raft.messages import Checksum, Entry, EntryKind, SnapshotMetadata
from raftq_k8s.raft.persistence import Compaction, HardState, KnownProcess, ReceivedChunk, Write
from raftq_k8s.state import commands as c
from raftq_k8s.state.machine import SNAPSHOT_FORMAT, StateMachine
from raftq_k8s.storage import schema
from raftq_k8s.storage.database import Database
from raftq_k8s.transport.authentication import DIALER, LISTENER, _proof
from raftq_k8s.transport.frames import RelayMessage
from tests.support.paths import REPOSITORY

FOLDER = REPOSITORY / "tests" / "compatibility" / "formats"

MEMBERS = (Member("m-0", "i0"), Member("m-1", "i1"))
RECORD = BootstrapRecord("c1", MEMBERS, 4)
MEMBERSHIP = Membership(MEMBERS, MEMBERS[:1], (Member("m-2", "i2"),), (Member("m-3", "i3"),), 1)
METADATA = SnapshotMetadata(7, 2, MEMBERSHIP, 3, 99)
ENTRIES = (
    Entry(8, 5, EntryKind.NOOP),
    Entry(9, 5, EntryKind.COMMAND, b"put"),
    Entry(10, 5, EntryKind.CONFIGURATION, msgspec.msgpack.encode(MEMBERSHIP)),
)
PUT = c.PutKey("\u00e9", b'"red"')
CONDITION = c.RevisionCondition("\u00e9", (0, 5))

FIELDS: dict[str, tuple[Any, ...]] = {
    "hello": (1, 1, Identity("c1", "m-0", "i0", 3, "b"), RECORD, "h:1", 5, "m-1", 9, True),
    "vote?": ("m-0", "m-1", 5, "i1", 9, 4, False, 6),
    "vote!": ("m-1", "m-0", 5, True, False, 12.5, 3.5),
    "append?": ("m-0", "m-1", 5, 8, 7, 2, 6, ENTRIES, 6, Checksum(6, 99), 4),
    "append!": ("m-1", "m-0", 5, 8, True, 10, 9, 4, 250.0, True, 6),
    "timeout-now": ("m-0", "m-1", 5, 6),
    "read?": ("m-1", "m-0", 5, 77),
    "read!": ("m-0", "m-1", 5, 77, True, 10),
    "snapshot?": ("m-0", "m-1", 5, 8, METADATA, 0, b"abc", 6),
    "snapshot!": ("m-1", "m-0", 5, 8, 7, 3, True, 250.0, True),
    "join?": ("m-2", "m-0", 5, "i2"),
    "join!": ("m-0", "m-2", 5, "i2", False, "m-1", "why"),
    "leave?": ("m-2", "m-0", 5, "i2"),
    "forward?": ("m-1", "m-0", 77, b"put"),
    "replace": (b"{}",),
    "put": (PUT.key, PUT.value),
    "put-if": (PUT.key, PUT.value, 5),
    "delete": (PUT.key,),
    "patch": (b"{}",),
    "transaction": ((CONDITION, c.RevisionCondition(None, None)), (PUT,)),
    "upload": (b'{"a":1}',),
    "finish-upload": (1, (c.RevisionCondition(None, (5,)),)),
    "open-session": (),
    "in-session": (7, 2, c.encode(PUT)),
    "close-session": (7,),
    "elapse": (500,),
    "pause": ("why",),
    "resume": (),
    "starting": (5, "m-0", 9000),
    "stopped": (5,),
    "election-starting": ("shop/orders", 5 << 20, 5, "uid/main", "orders-a", 10_000, b"digest", 1_797_843_464),
    "election-stopped": ("shop/orders", 5 << 20),
    "applied": (8, True),
    "transacted": (8, (True, False)),
    "not-an-object": (8,),
    "too-large": (8, 600),
    "patch-too-expensive": (8, 600),
    "revision-mismatch": (8, 5, 1),
    "recorded": (8,),
    "session-opened": (8,),
    "session-closed": (8,),
    "session-limit-reached": (4096,),
    "unknown-session": (7,),
    "reply-expired": (7,),
    "sequence-conflict": (2,),
    "time-advanced": (500, 1),
    "rejected": ("not-leader",),
    "unknown": (),
}
"""Fields by tag. A new kind needs an entry."""


def _tag(kind: type) -> str:
    return kind.__struct_config__.tag


_KINDS = {
    _tag(kind): kind
    for kind in (
        *(Hello, *get_args(PeerMessage), *get_args(ProposalOutcome)),
        *(*get_args(c.Command), *get_args(c.UploadCommand)),
    )
}


def sample(tag: str) -> Any:
    return _KINDS[tag](*FIELDS[tag])


def proof(side: bytes) -> bytes:
    return _proof(b"0123456789abcdef", side, b"challenges")


def messages() -> Iterator[str]:
    """What members send: each message, each outcome of a forwarded command, and the proofs of the shared secret."""
    for kind in (Hello, *get_args(PeerMessage)):
        if kind is not ForwardResponse:
            yield _line(_tag(kind), sample(_tag(kind)))
    for kind in get_args(ProposalOutcome):
        yield _line(f"forward! {_tag(kind)}", ForwardResponse("m-0", "m-1", 77, sample(_tag(kind))))
    for side in (DIALER, LISTENER):
        yield f"proof of the {side.decode().split()[1]}: {proof(side).hex()}"


def state() -> Iterator[str]:
    """What the log and snapshots hold: each command, and a snapshot with a key, a session and its replies."""
    for kind in get_args(c.Command):
        if kind not in get_args(c.ElectionCommand):
            yield _line(_tag(kind), sample(_tag(kind)))
    machine = StateMachine(500)
    rejected = (c.PutKeyIf("a", b"1", 5), c.PutKey("a", b'"%s"' % (b"x" * 500)))
    nested = (PUT, *rejected, c.Transaction((), (PUT,)), c.ReplaceDocument(b"[]"), PUT, c.ReplaceDocument(b'{"a":1}'))
    log = [c.OpenSession(), *(c.SessionCommand(1, at, c.encode(each)) for at, each in enumerate(nested, 1))]
    for index, command in enumerate([*log, c.PauseCluster("why"), c.ApplicationStarting(5, "m-0", 9000)], 1):
        machine.apply(index, c.encode(command))
    yield f"snapshot: {b''.join(machine.freeze().chunks(1 << 16)).hex()}"


def uploads() -> Iterator[str]:
    """What log and snapshots hold in addition from cluster version `UPLOAD_VERSION` on: the commands inside of a
    session, and a snapshot with an unfinished upload."""
    for kind in get_args(c.UploadCommand):
        yield _line(_tag(kind), sample(_tag(kind)))
    machine = StateMachine(500)
    for index, command in enumerate((c.OpenSession(), c.SessionCommand(1, 1, c.encode(sample("upload")))), 1):
        machine.apply(index, c.encode(command))
    yield f"snapshot: {b''.join(machine.freeze().chunks(1 << 16)).hex()}"


def elections() -> Iterator[str]:
    """What log and snapshots hold in addition from cluster version `ELECTION_VERSION` on: the commands of elections,
    and a snapshot with a holder."""
    for kind in get_args(c.ElectionCommand):
        yield _line(_tag(kind), sample(_tag(kind)))
    machine = StateMachine(500)
    machine.apply(1, c.encode(sample("election-starting")))
    yield f"snapshot: {b''.join(machine.freeze().chunks(1 << 16)).hex()}"


def relayed() -> Iterator[str]:
    """What members relay to each other: the calls of candidates, and their outcomes."""
    candidate = coordinator.SingletonCandidate(b"digest", "uid/main", "orders-a", 10_000, "0.3.0")
    payloads = {
        "join": relay.Forwarded(77, calls.JoinCall("shop/orders", candidate, 12.5, 5000.0)),
        "renew": relay.Forwarded(77, calls.RenewCall("shop/orders", 5, b"digest", "0.3.0", 1000.0)),
        "stopped": relay.Forwarded(77, calls.StopCall("shop/orders", 5, b"digest", "uid/main")),
        "cancel": relay.Cancelled(77),
        "reply": relay.Answered(77, calls.Reply(5, 4, "why", 9000.0, stop=True)),
        "failure": relay.Answered(77, relay.CallFailure("why", "namespace_join_limit")),
    }
    for name, payload in payloads.items():
        yield _line(name, RelayMessage("m-1", "m-0", msgspec.msgpack.encode(payload)))


def checksums() -> Iterator[str]:
    """What members compare: the checksums of some documents."""
    for text in (b"{}", b"[1]", '{"\u00e9":"red","a":{"b":1}}'.encode()):
        machine = StateMachine(500)
        machine.apply(1, c.encode(c.ReplaceDocument(text)))
        yield f"checksum of {text.hex()}: {machine.document.checksum}"


def volume() -> Iterator[str]:
    """What a volume holds: its tables and their rows."""
    with TemporaryDirectory() as folder, patch("secrets.token_hex", lambda _: "i0"):
        database = Database(Path(folder), "m-0", reserve_bytes=0)
        database.restore()
        process = KnownProcess("m-1", "i1", 3, "b")
        log = (Entry(1, 4, EntryKind.NOOP), *(replace(entry, index=at) for at, entry in enumerate(ENTRIES, 2)))
        database.commit([Write(bootstrap_record=RECORD, hard_state=HardState(5, "m-1", 250.0), entries=log)])
        metadata = SnapshotMetadata(1, 4, MEMBERSHIP, 3, crc32(b"abc"))
        database.commit([Write(known_processes=(process,), received_chunk=ReceivedChunk(1, 0, b"abc"))])
        database.commit([Write(finalized_snapshot=metadata, compaction=Compaction(1, 4, keep_rest=True))])
        database.close()
        with closing(sqlite3.connect(Path(folder) / schema.DATABASE_FILE)) as connection:
            lines = [line for line in connection.iterdump() if "latest_release" not in line]
    yield from (" ".join(line.split()) for line in lines)


def notes() -> Iterator[str]:
    """What a member leaves beside its database for its next start."""
    with TemporaryDirectory() as name:
        folder = Path(name)
        fenced = startup_tasks.FencedVolume("rolled-back", "c1", "i0", ("h:1", "h:2"))
        startup_tasks.write_fenced_volume(folder, fenced)
        startup_tasks.restrict_join(folder, "c2")
        startup_tasks.write_recovery_record(folder, RecoveryRecord("c2", "c1"))
        yield from (f"{file.name}: {file.read_text()}" for file in sorted(folder.iterdir()))


def failovers() -> Iterator[str]:
    """What a member remembers of changes of leader."""
    causes = (
        *("requested", "shutdown", "pod-not-ready", "application-unhealthy"),
        *("preference", "disk-full", "api-unreachable", "pod-not-selected"),
    )
    seen = Failover(1_700_000_000.5, None, "m-0", 1, "first", 12.0), Failover(1.7e9, "m-0", "m-1", 2, "silent", 290.5)
    transfers = (Failover(1.7e9, "m-1", "m-0", term, "transfer", 4.0, cause) for term, cause in enumerate(causes, 3))
    crash = Failover(1.7e9, "m-0", "m-1", 11, "transfer", 4.0, "application-unhealthy", closed_port=8080)
    stall = Failover(1.7e9, "m-1", "m-0", 12, "transfer", 4.0, "disk-stalled")
    yield small_file.encode(failover_log.Remembered("c1", (*seen, *transfers, crash, stall))).decode()


def key_ages() -> Iterator[str]:
    """What a member remembers of the ages of the keys."""
    marks = (0, 7200.5), (40, 60.25), (88, 0.0)
    yield small_file.encode(KeyAges(cluster="c1", index=90, term=5, leader="b", marks=marks)).decode()


def programs() -> Iterator[str]:
    """How the log names the program of `raftq run --server`, so that the next agent knows it."""
    yield _holder("m-0@i0", ProgramIdentity("key", "uid/main", 12.5))


def kubernetes() -> Iterator[str]:
    """What the agents write to the Kubernetes API, where later ones read it."""
    config_map = BootstrapConfigMap("", "uid", "7")
    empty_slice = EndpointSlice(ObjectMeta("", "uid", "7"))
    leader, ports = LeaderAnnotations(5, "c1"), (EndpointPort("http", 7480),)
    label = LabelWrite(LabelWritePurpose.LABEL_LEADER, "m-0", "uid-0", "7", LEADER, leader)
    pod = label_patch(label, "role")["metadata"]
    (own,) = own_route("direct", PodReference("m-0", "uid-0"), "node", ("10.0.0.1",), ports).endpoints
    serving = Serving(leader)
    candidate = CandidatePod(own.pod, {"IPv4": "10.0.0.1"}, ports, serving=True, node="node")
    change = route.RouteChange(Reason.FIRST, "2026-12-22T00:00:00Z")
    author, observed = route.Author("raftq/raftq", leader), {"orders-leader-raftq-ipv4": empty_slice}

    def led(slices: dict[str, EndpointSlice]) -> SliceWrite:
        (write,) = route.next_writes(
            "orders-leader", slices, ["IPv4"], route.DesiredRoute(candidate, ports), author, change
        )
        return write

    labels = {"role": LEADER}
    of_web = ObjectMeta("web-x", "uid", "7", {SERVICE_LABEL: "web"})
    h2c_ports = (EndpointPort("grpc", 9000, app_protocol="kubernetes.io/h2c"),)
    terminating = EndpointConditions(ready=False, serving=True, terminating=True)
    former = Endpoint(("10.0.0.2",), terminating, "other-node", PodReference("m-1", "uid-1"))
    former_pod = ObservedPod("m-1", "uid-1", "7", LEADER, LeaderAnnotations(4, "c1"), ours=True)

    def bridged(slices: dict[str, EndpointSlice]) -> object:
        unassigned = own_route("m-bridge", own.pod, "node", ("10.0.0.1",), ())
        situation = bridge_rules.Situation(
            services=[Service(ObjectMeta("web", "uid", "7"), ServiceSpec(selector=labels, ip_families=("IPv4",)))],
            kubernetes_slices=[EndpointSlice(of_web, endpoints=(former,), ports=h2c_ports)],
            find_pod=lambda name: WatchedPod(former_pod, READY, None, labels, ()),
            label_key="role",
            since_change_s=0.0,
        )
        (write,) = bridge_rules.decide_leader_writes("m", slices, unassigned, leader, situation)
        return write

    reserved = replace(own, service="m-leader", slice_name=bridge_rules.reserved_slice("m", "IPv4"))
    written = {
        "bootstrap record": record_patch(RecordWrite(config_map, RECORD, 5, ("c0",))),
        "pod of the leader": {"labels": pod["labels"], "annotations": pod["annotations"]},
        "new direct route": _sent(decide_route_write(None, own, serving)),
        "direct route": _sent(decide_route_write(empty_slice, own, serving)),
        "new leader Service": _sent(led({})),
        "leader Service": _sent(led(observed)),
        "new bridge": _sent(bridged({})),
        "bridge": _sent(bridged({"m-bridge-0-ipv4": empty_slice})),
        "new bridged ports": _sent(decide_route_write(None, reserved, serving)),
        "bridged ports": _sent(decide_route_write(empty_slice, reserved, serving)),
    }
    for name, fields in written.items():
        yield f"{name}: {msgspec.json.encode(fields, order='deterministic').decode()}"


def _sent(write: object) -> dict[str, Any]:
    assert isinstance(write, CreateSlice | WriteSlice)
    return write.fields() if isinstance(write, CreateSlice) else write.patch()


def _line(name: str, value: Any) -> str:
    return f"{name}: {msgspec.msgpack.encode(value).hex()}"


FORMATS = {
    f"messages-{CHECKSUM_VERSION}.txt": messages,
    f"uploads-{UPLOAD_VERSION}.txt": uploads,
    f"elections-{ELECTION_VERSION}.txt": elections,
    "relayed-4.txt": relayed,
    f"checksums-{CHECKSUM_VERSION}.txt": checksums,
    f"state-{SNAPSHOT_FORMAT}.txt": state,
    f"volume-{schema.FORMAT_VERSION}.txt": volume,
    "notes-1.txt": notes,
    "failovers-6.txt": failovers,
    f"key-ages-{KeyAges().format}.txt": key_ages,
    "programs-1.txt": programs,
    "kubernetes-3.txt": kubernetes,
}


def main() -> None:
    for name, lines in FORMATS.items():
        if not (FOLDER / name).exists():
            (FOLDER / name).write_text("\n".join(lines()) + "\n")
            print(f"wrote {name}", file=sys.stderr)


if __name__ == "__main__":
    main()
