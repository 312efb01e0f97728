"""Finds what `tests/compatibility` records about an earlier release.

A release has its own copy of a record only if that record differs from the one of the release before it.
"""

from pathlib import Path

from tests.support.paths import REPOSITORY
from tests.support.releases.released_main import RELEASED

RECORDS = REPOSITORY / "tests" / "compatibility"
NAMES = RECORDS / "names" / "released.txt"
"""Each public name, after the first release that had it. The lines of a new release are appended."""


def record_of(release: str, pattern: str) -> Path:
    """Return the file that holds a record of a release. In `pattern`, `{}` stands for the release's commit."""
    for candidate in reversed(RELEASED[: RELEASED.index(release) + 1]):
        file = RECORDS / pattern.format(candidate)
        if file.exists():
            return file
    raise FileNotFoundError(f"neither {release} nor an earlier release has the record {pattern}")


def chart_values_of(release: str, name: str = "values") -> Path:
    """Return a values file of a released chart: its defaults, or the file with this name in its folder `ci`."""
    return record_of(release, f"chart_values/{{}}/{name}.yaml")


def first_releases() -> dict[str, str]:
    """Return the first release of each recorded public name."""
    lines = (line.partition(" ") for line in NAMES.read_text().splitlines())
    return {name: release for release, _, name in lines}
