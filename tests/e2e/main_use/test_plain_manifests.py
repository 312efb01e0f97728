"""Plain manifests with a kustomize overlay that sets namespace and image."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.cluster_access import Access, CommandFailed, Image, run
from tests.support.cluster.raftq_release import BY_LABEL, Release
from tests.support.documented_commands import blocks
from tests.support.paths import REPOSITORY
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def installed(
    access: Access, image: Image, own_namespace: str, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Release]:
    with Release(access, own_namespace) as release:
        release.apply_manifests(image, tmp_path_factory.mktemp("overlay"))
        yield release


def test_plain_manifests_create_a_cluster(release: Release) -> None:
    def answers() -> bool:
        leader = release.wait_settled()
        word = release.json(release.services[BY_LABEL], "/leader")
        return (word["id"], word["is_me"]) == (leader.name, True)

    eventually(answers, "an answer of the leader")


def test_claims_are_protected_from_argo_cd(release: Release) -> None:
    annotations = release.get("pvc", "data-raftq-0")["metadata"]["annotations"]
    assert annotations["argocd.argoproj.io/sync-options"] == "Prune=false,Delete=false"


def test_documented_helm_command_rejects_only_an_unsafe_change(
    release: Release, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The chart accepts both values for a new installation, and no Helm release exists."""
    [printed] = [block.text for block in blocks() if block.matches(("docs/gitops.md", "helm template"))]
    command = printed.replace("--namespace raftq", f"--namespace {release.namespace}")
    (tmp_path / "deploy").symlink_to(REPOSITORY / "deploy")
    monkeypatch.chdir(tmp_path)

    Path("values.yaml").write_text("replicaCount: 5")
    run("sh", "-c", command)

    Path("values.yaml").write_text("roleLabel: another-key")
    with pytest.raises(CommandFailed, match="another-key"):
        run("sh", "-c", command)
