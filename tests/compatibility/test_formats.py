"""What members store and send has the format that was released under its number."""

import pytest

from raftq_k8s.node.transport import ForwardResponse
from raftq_k8s.transport import frames
from tests.support.releases.recorded_formats import FIELDS, FOLDER, FORMATS, SIDES, proof, sample


@pytest.mark.parametrize("name", FORMATS)
def test_format_has_not_changed_under_its_number(name):
    file = FOLDER / name
    assert file.exists(), f"a new format: write {file.name} by tests/support/releases/recorded_formats.py"
    change = "this is stored or sent in another way than before: give the format a new number and a migration"
    assert [*FORMATS[name]()] == file.read_text().splitlines(), change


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
