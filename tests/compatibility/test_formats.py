"""What members store and send has the format that was released under its number."""

import pytest

from raftq_k8s.agent import failover_log
from raftq_k8s.node.status import Failover
from raftq_k8s.node.transport import ForwardResponse
from raftq_k8s.transport import frames
from tests.support.releases.recorded_formats import FIELDS, FOLDER, FORMATS, SIDES, proof, sample


@pytest.mark.parametrize("name", FORMATS)
def test_format_has_not_changed_under_its_number(name):
    file = FOLDER / name
    assert file.exists(), f"a new format: write {file.name} by tests/support/releases/recorded_formats.py"
    change = "this is stored or sent in another way than before: give the format a new number and a migration"
    assert [*FORMATS[name]()] == file.read_text().splitlines(), change


def test_failovers_of_format_1_are_read_without_a_cause():
    remembered = failover_log.decode((FOLDER / "failovers-1.txt").read_bytes())
    assert remembered.cluster == "c1"
    assert remembered.failovers == (
        Failover(1_700_000_000.5, None, "m-0", 1, "first", 12.0, cause=None),
        Failover(1.7e9, "m-0", "m-1", 2, "silent", 290.5, cause=None),
    )


def test_failovers_of_format_2_are_read_with_their_causes():
    remembered = failover_log.decode((FOLDER / "failovers-2.txt").read_bytes())
    causes = ["requested", "shutdown", "pod-not-ready", "application-unhealthy", "preference", "disk-full"]
    assert [each.cause for each in remembered.failovers] == [None, None, *causes]


def test_each_message_of_8fbebe1_is_understood():
    lines = (FOLDER / "messages-8fbebe1.txt").read_text().splitlines()
    newer_fields = {"vote!": 1, "append!": 1, "snapshot!": 1}
    today = dict(line.split(": ") for line in FORMATS["messages-1.txt"]())
    assert [line.split(": ")[0] for line in lines] == [*today]
    for name, encoded in (line.split(": ") for line in lines):
        if name.startswith("proof"):
            assert encoded in [proof(side).hex() for side in SIDES]
            continue
        (decoded,) = frames.decode(b"\x91" + bytes.fromhex(encoded))
        tag, _, outcome = name.partition(" ")
        if outcome:
            assert decoded == ForwardResponse("m-0", "m-1", 77, sample(outcome))
        else:
            assert decoded == type(decoded)(*FIELDS[tag][: -newer_fields.get(tag, 0) or None])
