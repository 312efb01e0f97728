"""The cluster's upgrade tests cover each format of the Kubernetes objects, and do not grow with each release."""

import runpy
from pathlib import Path

from tests.support import processes
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HISTORY
from tests.support.releases import released_main
from tests.support.releases.released_main import KUBERNETES_FORMATS, RELEASED, upgrade_origins


def upgrade_cases(monkeypatch, releases):
    """Return the parameters that the upgrade tests would have if these releases were recorded."""
    monkeypatch.setattr(released_main, "RELEASED", releases)
    module = runpy.run_path(str(REPOSITORY / "tests/e2e/main_use/test_upgrade_from_released.py"))
    marks = [mark for name, test in module.items() if name.startswith("test_") for mark in test.pytestmark]
    return [case for mark in marks if mark.name == "parametrize" for case in mark.args[1]]


def images_of(cases):
    return {mark.args[1] for case in cases for mark in case.marks if mark.name == "needs_image"}


def test_origins_are_the_oldest_release_the_first_of_each_later_format_and_the_latest():
    releases = ("oldest", "skipped", KUBERNETES_FORMATS[3], "also skipped", "latest")
    assert upgrade_origins(releases) == ("oldest", KUBERNETES_FORMATS[3], "latest")


def test_release_that_is_selected_for_several_reasons_is_tested_once():
    assert upgrade_origins((KUBERNETES_FORMATS[3],)) == (KUBERNETES_FORMATS[3],)


def test_new_release_takes_over_the_tests_and_the_image_build_of_its_predecessor(monkeypatch):
    before = upgrade_cases(monkeypatch, (*RELEASED, "previous"))
    after = upgrade_cases(monkeypatch, (*RELEASED, "previous", "new"))
    assert len(after) == len(before)
    assert images_of(after) == (images_of(before) - {"previous"}) | {"new"}


@HISTORY.mark
def test_each_released_format_is_listed_with_its_first_release():
    first_releases = {}
    for release in RELEASED:
        command = ["git", "ls-tree", "--name-only", release, "tests/compatibility/formats/"]
        files = processes.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=True).stdout
        for file in files.splitlines():
            kind, _, number = Path(file).stem.partition("-")
            if kind == "kubernetes":
                first_releases.setdefault(int(number), release)
    assert first_releases == KUBERNETES_FORMATS
