"""Every name that the manual of the latest release shows still exists. This compares names, not behaviour."""

from tests.support.releases.documented_names import RECORD, missing_names


def test_no_documented_name_of_the_release_is_missing():
    assert missing_names(RECORD.read_text().splitlines()) == []


def test_unknown_name_of_each_kind_is_reported():
    by_kind = {name.split()[0]: name for name in RECORD.read_text().splitlines()}
    unknown = sorted(f"{name}_renamed" for name in by_kind.values())
    assert missing_names(unknown) == unknown != []
