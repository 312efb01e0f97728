"""The benchmark of large documents, at its smallest size."""

import json
import re

import msgspec
import pytest

from benchmarks.state.__main__ import main
from benchmarks.state.workload import NARROW_PREFIX, fitting, ticket_keys
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE


def test_full_document_has_no_room_for_another_key():
    keys = dict(fitting(ticket_keys(), 20_000))
    assert 20_000 - 30 < len(msgspec.json.encode(keys)) <= 20_000
    assert sum(key.startswith(NARROW_PREFIX) for key in keys) == 10


@pytest.mark.parametrize(
    "words",
    [["sizes", "--keys", "many"], ["sizes", "--keys", "0"], ["writes", "--rounds", "0"], ["restart", "--rounds", "0"]],
)
def test_invalid_number_is_a_usage_error(words):
    with pytest.raises(SystemExit, match="2"):
        main(words)


@pytest.mark.long
def test_each_phase_is_measured(capsys):
    main(["sizes", "--keys", "10000", "--no-etcd", "--json"])
    (size,) = json.loads(capsys.readouterr().out)
    assert {"backup", "upload", "catch-up during upload", "snapshot", "restart"} <= size["phases"].keys()
    assert all(phase["peak_mib"] > 20 for phase in size["phases"].values())
    assert size["phases"]["fill"]["stall_ms"] > 0


@pytest.mark.long
@HISTORY.mark
def test_versions_restart_in_alternating_turns(capsys):
    main(["restart", "--keys", "10000", "--rounds", "2", "--json"])
    output = capsys.readouterr()
    assert re.findall(r"of 2, (\w+):", output.err) == [RELEASE, "current", "current", RELEASE]
    figures = json.loads(output.out)
    for version in "released", "current":
        assert figures["Processor time, s"][version] > 0
        assert figures["Peak memory, MiB"][version] > 20
