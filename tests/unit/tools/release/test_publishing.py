"""What `make release` pushes, depending on the registry's answers. Helm is real, and the image builder is replaced."""

import socket
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest

from deploy.commands import Refused
from raftq_k8s.release import VERSION
from tests.support.deploy.fake_registry import FakeRegistry, serving_registry
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HELM
from tools.release import __main__ as command
from tools.release.registry import Registry
from tools.release.source import Source

pytestmark = HELM.mark

DIGEST = f"sha256:{'0' * 64}"
IMAGE, CHART = "owner/raftq", "owner/charts/raftq"
SOURCE = Source(folder=REPOSITORY, version=VERSION, commit="c0ffee", time=1, address="https://git.example.org/raftq")


class Publisher:
    """Runs `make release` without its slow steps: the export, the Python package, the manifests and the image build."""

    def __init__(self, registry: FakeRegistry, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.registry = registry
        self.folder = folder
        self.source = SOURCE
        self.builds = 0
        self.errors_after_build: dict[str, tuple[int, str]] = {}
        wheel = folder / "raftq.whl"
        wheel.touch()
        monkeypatch.setattr(command, "exported", lambda *_: nullcontext(self.source))
        monkeypatch.setattr(command, "_python_package", lambda *_: wheel)
        monkeypatch.setattr(command, "_manifests", lambda *_: "")
        monkeypatch.setattr(command, "published_image", self._build)

    def _build(self, *_: object) -> str:
        self.builds += 1
        self.registry.add_image(IMAGE, VERSION)
        self.registry.errors = self.errors_after_build
        return DIGEST

    def release(self, **variables: str) -> str:
        """Make a release, and return the digests that it lists for signing."""
        typed = {"REGISTRY": f"{self.registry.host}/owner", "PLAIN_HTTP": "1"} | variables
        command.release(self.folder, command.Options.read(typed))
        return (self.folder / "dist" / command.PUSHED).read_text()


@pytest.fixture(autouse=True)
def without_credentials(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HELM_REGISTRY_CONFIG", str(tmp_path / "config.json"))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))


@pytest.fixture
def publisher(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Publisher]:
    with serving_registry() as registry:
        yield Publisher(registry, tmp_path, monkeypatch)


@pytest.mark.parametrize("repository", [IMAGE, CHART])
def test_nothing_is_pushed_after_a_denial(publisher: Publisher, repository: str) -> None:
    publisher.registry.errors[repository] = (403, "not found")
    with pytest.raises(Refused, match=f"did not confirm that .*/{repository}:"):
        publisher.release()
    assert (publisher.builds, publisher.registry.pushed) == (0, [])


def test_silent_registry_confirms_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tools.release.registry.HELM_TIMEOUT_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        registry = Registry(f"127.0.0.1:{silent.getsockname()[1]}/owner", plain_http=True)
        for check in (registry.published_chart, registry.require_new_image):
            with pytest.raises(Refused, match="did not confirm"):
                check(VERSION)


def test_interrupted_release_is_completed_without_replacing_its_image(publisher: Publisher) -> None:
    publisher.errors_after_build = {CHART: (403, "read only")}
    with pytest.raises(Refused, match=f"IMAGE_DIGEST={DIGEST}"):
        publisher.release()
    publisher.registry.errors = {}
    with pytest.raises(Refused, match=r"already exists.*IMAGE_DIGEST"):
        publisher.release()
    assert publisher.registry.pushed == []
    publisher.release(IMAGE_DIGEST=DIGEST)
    assert publisher.builds == 1
    assert f"/v2/{CHART}/manifests/{VERSION}" in publisher.registry.pushed


def test_published_version_is_never_pushed_again(publisher: Publisher) -> None:
    digests = publisher.release()
    publisher.registry.pushed.clear()
    assert publisher.release() == digests
    publisher.source = SOURCE._replace(address="https://mirror.example.org/raftq")
    with pytest.raises(Refused, match="SOURCE"):
        publisher.release()
    publisher.source = SOURCE._replace(commit="decade")
    with pytest.raises(Refused, match="from commit c0ffee"):
        publisher.release()
    assert (publisher.builds, publisher.registry.pushed) == (1, [])


def test_dry_run_says_which_address_the_checksums_depend_on(
    publisher: Publisher, capsys: pytest.CaptureFixture[str]
) -> None:
    typed = {"REGISTRY": f"{publisher.registry.host}/owner", "DRY_RUN": "1"}
    command.release(publisher.folder, command.Options.read(typed))
    [note] = [line for line in capsys.readouterr().out.splitlines() if "SOURCE" in line]
    assert SOURCE.address in note
