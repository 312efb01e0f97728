"""Releases share a record if, and only if, they would record the same."""

import pytest

from tests.support import processes
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HISTORY
from tests.support.releases.records import RECORDS, chart_values_of
from tests.support.releases.released_main import RELEASED


@pytest.mark.parametrize("folder", ["chart_values", "event_bus", "stored"])
def test_no_record_is_a_copy_of_another(folder: str) -> None:
    files = sorted(path for path in (RECORDS / folder).rglob("*") if path.is_file())
    originals = {path.read_bytes(): path for path in reversed(files)}
    assert [path for path in files if path not in originals.values()] == []


@HISTORY.mark
@pytest.mark.parametrize("release", RELEASED)
def test_recorded_chart_values_are_those_of_the_release(release: str) -> None:
    for file in ("values", "ci/everything-values", "ci/beside-an-application-values"):
        command = ["git", "show", f"{release}:deploy/helm/raftq/{file}.yaml"]
        released = processes.run(command, cwd=REPOSITORY, capture_output=True, check=True).stdout
        assert chart_values_of(release, file.removeprefix("ci/")).read_bytes() == released, file
