"""What members store and send has the format that was released under its number."""

import json
import sys
from copy import replace

import pytest

from raftq_k8s.agent import small_file
from raftq_k8s.agent.failover_log import Remembered
from raftq_k8s.controllers.handover.transfer_target import READY
from raftq_k8s.controllers.own_address import own_route
from raftq_k8s.controllers.pod_model import LeaderAnnotations, ObservedPod
from raftq_k8s.controllers.pods.readiness import WatchedPod
from raftq_k8s.controllers.routing import bridge_rules
from raftq_k8s.controllers.routing.slice_rules import Serving, decide_route_write
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import EndpointSlice, ObjectMeta, PodReference, Service, ServiceSpec
from raftq_k8s.node.key_ages import KeyAges
from raftq_k8s.node.status import Failover
from raftq_k8s.transport import frames
from tests.support import processes
from tests.support.prerequisites import HISTORY
from tests.support.releases.recorded_formats import FIELDS, FOLDER, FORMATS, sample
from tests.support.releases.released_main import RELEASE, environment_of


@pytest.mark.parametrize("name", FORMATS)
def test_format_has_not_changed_under_its_number(name):
    file = FOLDER / name
    assert file.exists(), f"a new format: write {file.name} by tests/support/releases/recorded_formats.py"
    change = "this is stored or sent in another way than before: give the format a new number and a migration"
    assert [*FORMATS[name]()] == file.read_text().splitlines(), change


def peer_messages(number):
    """Return the encoded Raft messages of a format by their tags."""
    lines = (line.split(": ") for line in (FOLDER / f"messages-{number}.txt").read_text().splitlines())
    return {tag: bytes.fromhex(text) for tag, text in lines if tag in FIELDS}


def test_messages_of_format_1_are_read_without_checksums():
    expected = {tag: sample(tag) for tag in peer_messages(1)}
    expected["append?"] = replace(expected["append?"], checksum=None, agreed_index=0)
    expected["append!"] = replace(expected["append!"], agreed_index=0)

    assert {tag: frames.decode(b"\x91" + each)[0] for tag, each in peer_messages(1).items()} == expected


@HISTORY.mark
def test_release_reads_messages_of_format_5_whole():
    program = (
        "import sys, msgspec; from raftq_k8s.transport import frames\n"
        "for text in sys.argv[1:]: print(msgspec.msgpack.encode(frames.decode(bytes.fromhex('91' + text))[0]).hex())"
    )
    command = [sys.executable, "-c", program, *(each.hex() for each in peer_messages(5).values())]

    read = processes.run(command, env=environment_of(RELEASE), capture_output=True, text=True, check=True).stdout

    assert read.split() == [each.hex() for each in peer_messages(5).values()]


def failovers(number):
    return small_file.decode((FOLDER / f"failovers-{number}.txt").read_bytes(), Remembered)


def test_failovers_of_format_1_are_read_without_a_cause():
    remembered = failovers(1)
    assert remembered.cluster == "c1"
    assert remembered.failovers == (
        Failover(1_700_000_000.5, None, "m-0", 1, "first", 12.0, cause=None),
        Failover(1.7e9, "m-0", "m-1", 2, "silent", 290.5, cause=None),
    )


def test_failovers_of_format_2_are_read_with_their_causes():
    remembered = failovers(2)
    causes = ["requested", "shutdown", "pod-not-ready", "application-unhealthy", "preference", "disk-full"]
    assert [each.cause for each in remembered.failovers] == [None, None, *causes]


def test_failovers_of_format_3_are_read_with_the_cause_that_it_added():
    assert failovers(3).failovers[-1].cause == "api-unreachable"


def test_failovers_of_format_4_are_read_without_a_closed_port():
    last = failovers(4).failovers[-1]
    assert (last.cause, last.closed_port) == ("pod-not-selected", None)


def test_failovers_of_format_5_are_read_with_their_closed_port():
    assert failovers(5).failovers[-1].closed_port == 8080


def test_failovers_of_format_6_are_read_whole():
    stored = (FOLDER / "failovers-6.txt").read_bytes().rstrip()
    remembered = failovers(6)
    assert remembered.failovers[-1].cause == "disk-stalled"
    assert small_file.encode(remembered) == stored


def test_key_ages_of_format_1_are_read_whole():
    ages = small_file.decode((FOLDER / "key-ages-1.txt").read_bytes(), KeyAges)
    assert ages == KeyAges(1, "c1", 90, 5, "b", ((0, 7200.5), (40, 60.25), (88, 0.0)))


def kubernetes_objects(number):
    lines = (FOLDER / f"kubernetes-{number}.txt").read_text().splitlines()
    return {name: json.loads(fields) for name, fields in (line.split(": ", 1) for line in lines)}


def test_direct_route_of_format_1_is_migrated_by_a_write_that_only_adds_a_label():
    old, new = kubernetes_objects(1), kubernetes_objects(2)
    created, written = old["new direct route"], old["direct route"]
    stored = go_json.convert(written | {"metadata": created["metadata"] | written["metadata"]}, EndpointSlice)
    (own,) = own_route("direct", *stored.pods, "node", ["10.0.0.1"], stored.ports).endpoints
    migration = decide_route_write(stored, own, Serving(LeaderAnnotations(5, "c1")))
    assert (migration.endpoints, migration.ports) == (stored.endpoints, stored.ports)
    assert migration.annotations == stored.metadata.annotations
    assert migration.patch()["metadata"]["labels"] == new["direct route"]["metadata"]["labels"]
    assert stored.metadata.labels.items() < migration.patch()["metadata"]["labels"].items()


@pytest.mark.parametrize(("has_label", "stays"), [(True, True), (False, False)])
def test_bridge_of_format_2_is_treated_as_a_copy_of_the_former_leader(has_label, stays):
    """In format 2, the slice has the address of the leader that wrote it."""
    written = kubernetes_objects(2)["bridge"]
    stored = go_json.convert(written | {"metadata": written["metadata"] | {"name": "m-bridge-0-ipv4"}}, EndpointSlice)
    writer = ObservedPod("m-0", "uid-0", "7", "leader" if has_label else "follower", LeaderAnnotations(), ours=True)
    situation = bridge_rules.Situation(
        services=[
            Service(ObjectMeta("web", "uid", "7"), ServiceSpec(selector={"role": "leader"}, ip_families=("IPv4",)))
        ],
        kubernetes_slices=(),
        find_pod={"m-0": WatchedPod(writer, READY, None, {}, ())}.get,
        label_key="role",
        since_change_s=bridge_rules.LIMIT_S,
    )
    own = own_route("m-bridge", PodReference("m-1", "uid-1"), "node", ["10.0.0.2"], ())
    slices = {stored.metadata.name: stored}
    (migration,) = bridge_rules.decide_leader_writes("m", slices, own, LeaderAnnotations(6, "c1"), situation)
    assert (migration.endpoints, migration.ports) == (stored.endpoints if stays else (), stored.ports)
