"""The command `make release`. tests/e2e/main_use/test_released_chart.py uses it to publish to a real registry."""

import os
import re
from pathlib import Path
from zipfile import ZipFile

import pytest
from hatchling.metadata.spec import DEFAULT_METADATA_VERSION

from deploy.commands import Refused
from tests.support import processes
from tests.support.committed_copy import committed_copy, make_release
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HELM
from tools.release.__main__ import Options

DIGEST = f"sha256:{'0' * 64}"


@pytest.mark.long
@HELM.mark
def test_same_commit_and_image_make_the_same_files(tmp_path: Path) -> None:
    """The two builds differ in their folders, file modes, times and ignored files."""
    typed = {
        "REGISTRY": "ghcr.io/owner",
        "DRY_RUN": "1",
        "IMAGE_DIGEST": DIGEST,
        "SOURCE": "https://github.com/owner/raftq",
    }
    made = []
    for name, umask, zone in (("one", 0o022, "UTC"), ("other/folder", 0o077, "Asia/Tokyo")):
        folder = committed_copy(tmp_path / name)
        if made:
            (folder / "src" / "raftq_k8s" / "ignored.pyc").write_bytes(b"x")
            for path in folder.rglob("*.*"):
                os.utime(path, (1, 1))
        done = make_release(folder, umask, **typed, TZ=zone)
        assert done.returncode == 0, done.stderr
        made.append({path.name: path.read_bytes() for path in (folder / "dist").iterdir()})
    assert len(made[0]) == 8
    assert [name for name in made[0] if made[0][name] != made[1].get(name)] == []
    assert f'image: "ghcr.io/owner/raftq@{DIGEST}"' in made[0]["raftq.yaml"].decode()
    with ZipFile(next((folder / "dist").glob("*.whl"))) as wheel:
        times = {each.date_time for each in wheel.infolist()}
    assert times == {(2026, 1, 2, 3, 4, 4)}  # the commit time, which ZIP rounds down to an even second
    checked = processes.run(
        ["sha256sum", "--check", "SHA256SUMS"], cwd=folder / "dist", capture_output=True, check=False
    )
    assert checked.returncode == 0, checked.stdout


def test_variables_are_read_as_people_type_them() -> None:
    typed = {"REGISTRY": "ghcr.io/me/", "DRY_RUN": "no", "PLAIN_HTTP": "true", "PLATFORMS": "linux/amd64, linux/arm64"}
    options = Options.read(typed | {"IMAGE_DIGEST": f" ghcr.io/me/raftq@{DIGEST}\n"})
    assert (options.dry_run, options.registry.plain_http, options.digest) == (False, True, DIGEST)
    assert options.platforms == ["linux/amd64", "linux/arm64"]
    assert Options.read({"REGISTRY": "ghcr.io/me", "PLATFORMS": " "}).platforms == []


@pytest.mark.parametrize("digest", ["0.2.0", "sha256:12", DIGEST.upper()])
def test_tag_in_place_of_a_digest_is_refused(digest: str) -> None:
    with pytest.raises(Refused, match="IMAGE_DIGEST"):
        Options.read({"REGISTRY": "ghcr.io/me", "IMAGE_DIGEST": digest})


def test_refusal_is_one_line() -> None:
    done = make_release(REPOSITORY, REGISTRY="")
    assert done.returncode == 1
    [line] = done.stderr.splitlines()
    assert "REGISTRY=ghcr.io/OWNER" in line


def test_workflow_can_upload_the_metadata_that_hatchling_writes() -> None:
    """The action checks the package with its own version of twine, after the image and chart have been published."""
    first_action_for = {"2.4": (1, 12, 4), "2.5": (1, 14, 2)}
    workflow = (REPOSITORY / ".github" / "workflows" / "release.yml").read_text()
    [action] = re.findall(r"gh-action-pypi-publish@\w+ # v(\d+)\.(\d+)\.(\d+)", workflow)
    assert DEFAULT_METADATA_VERSION in first_action_for, "add the first release of the action that knows this version"
    assert tuple(map(int, action)) >= first_action_for[DEFAULT_METADATA_VERSION]
