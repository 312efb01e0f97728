"""The packaged chart of a release, as Helm and Artifact Hub see it."""

import io
import tarfile
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftq_k8s.release import VERSION
from tests.support import processes
from tests.support.deploy.rendered_chart import CHART, Deployment
from tests.support.paths import REPOSITORY
from tools.release.changelog import changes, notes
from tools.release.chart import released_chart
from tools.release.registry import Registry
from tools.release.source import Source

REGISTRY = Registry("ghcr.io/owner", plain_http=False)
IMAGE, DIGEST = REGISTRY.image, f"sha256:{'0' * 64}"
OTHER = f"sha256:{'1' * 64}"
PAGE = "https://github.com/owner/raftq"


def source(address: str = PAGE) -> Source:
    return Source(folder=REPOSITORY, version=VERSION, commit="c0ffee", time=1, address=address)


@pytest.fixture
def chart(tmp_path: Path) -> Path:
    path = tmp_path / "raftq.tgz"
    path.write_bytes(released_chart(source(), REGISTRY, DIGEST))
    return path


def files(chart: bytes) -> dict[str, bytes]:
    with tarfile.open(fileobj=io.BytesIO(chart)) as archive:
        return {each.name: opened.read() for each in archive if (opened := archive.extractfile(each))}


def metadata(chart: bytes) -> dict[str, Any]:
    found: dict[str, Any] = yaml.safe_load(files(chart)["raftq/Chart.yaml"])
    return found


@pytest.mark.parametrize(
    ("image", "used"),
    [
        ({}, f"{IMAGE}@{DIGEST}"),
        ({"repository": IMAGE}, f"{IMAGE}@{DIGEST}"),
        ({"repository": None}, f"{IMAGE}@{DIGEST}"),
        ({"tag": None}, f"{IMAGE}@{DIGEST}"),
        ({"tag": "1"}, f"{IMAGE}:1"),
        ({"digest": OTHER}, f"{IMAGE}@{OTHER}"),
        ({"repository": "registry.example/raftq"}, f"registry.example/raftq:{VERSION}"),
        ({"repository": "registry.example/raftq", "tag": "1"}, "registry.example/raftq:1"),
        ({"repository": "ghcr.io/owner/raft"}, f"ghcr.io/owner/raft:{VERSION}"),
    ],
)
def test_image_is_the_released_one_unless_values_name_another(
    deployment: Deployment, chart: Path, image: dict[str, str | None], used: str
) -> None:
    assert deployment.template(chart=chart, image=image).agent()["image"] == used


def test_without_a_digest_the_image_has_the_version_as_its_tag(deployment: Deployment, tmp_path: Path) -> None:
    (tmp_path / "raftq.tgz").write_bytes(released_chart(source(), REGISTRY, ""))
    assert deployment.template(chart=tmp_path / "raftq.tgz").agent()["image"] == f"{IMAGE}:{VERSION}"


def test_chart_has_the_files_that_helm_packs(helm: str, chart: Path, tmp_path: Path) -> None:
    processes.run([helm, "package", CHART, "--destination", tmp_path], check=True, capture_output=True)
    [by_helm] = (files(path.read_bytes()) for path in tmp_path.glob(f"raftq-{VERSION}.tgz"))
    ours = files(chart.read_bytes())
    assert ours.keys() == by_helm.keys() | {"raftq/LICENSE"}
    assert "raftq/values-hardened.yaml" in ours
    changed = {name for name in by_helm if ours[name] != by_helm[name]}
    assert changed == {
        "raftq/Chart.yaml",
        "raftq/README.md",
        "raftq/values.yaml",
        "raftq/templates/context/_defaults.tpl",
    }


def test_helm_finds_no_fault_in_the_chart(helm: str, chart: Path) -> None:
    done = processes.run([helm, "lint", "--strict", chart], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


def test_artifact_hub_gets_image_links_and_changes(chart: Path) -> None:
    found = metadata(chart.read_bytes())
    texts = {name: yaml.safe_load(text) for name, text in found["annotations"].items()}
    assert texts["artifacthub.io/images"] == [{"name": "raftq", "image": f"{IMAGE}@{DIGEST}"}]
    assert {"name": "support", "url": f"{PAGE}/issues"} in texts["artifacthub.io/links"]
    assert texts["artifacthub.io/changes"] == changes(notes((REPOSITORY / "CHANGELOG.md").read_text(), VERSION))
    assert texts["artifacthub.io/license"] == "MIT"
    assert (found["home"], found["sources"]) == (PAGE, [PAGE])


def test_linked_pages_exist(chart: Path) -> None:
    links = yaml.safe_load(metadata(chart.read_bytes())["annotations"]["artifacthub.io/links"])
    pages = [each["url"].removeprefix(f"{PAGE}/blob/c0ffee/") for each in links if "/blob/" in each["url"]]
    assert pages
    assert [page for page in pages if not (REPOSITORY / page).is_file()] == []


def test_without_an_address_nothing_links_to_the_repository() -> None:
    found = released_chart(source(""), REGISTRY, DIGEST)
    assert "home" not in metadata(found)
    assert "artifacthub.io/links" not in metadata(found)["annotations"]
    assert files(found)["raftq/README.md"].decode().count("](../../../docs/") > 0
