"""Plain manifests with a kustomize overlay that sets namespace and image."""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.cluster_access import MANIFESTS, Access, Image
from tests.support.cluster.raftq_release import BY_LABEL, Release
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def installed(
    access: Access, image: Image, own_namespace: str, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Release]:
    overlay = tmp_path_factory.mktemp("overlay")
    replaced = {"name": "localhost/raftq", "newName": image.repository}
    replaced |= {"digest": image.digest} if image.digest else {"newTag": image.tag}
    base = os.path.relpath(MANIFESTS.resolve(), Path(overlay).resolve())
    (overlay / "kustomization.yaml").write_text(
        json.dumps({"namespace": own_namespace, "resources": [base], "images": [replaced]})
    )
    with Release(access, own_namespace) as release:
        release.kubectl("apply", "--kustomize", str(overlay))
        release.wait_rolled_out()
        yield release


def test_plain_manifests_create_a_cluster(release: Release) -> None:
    def answers() -> bool:
        leader = release.wait_settled()
        word = release.json(release.services[BY_LABEL], "/leader")
        return (word["id"], word["is_me"]) == (leader.name, True)

    eventually(answers, "an answer of the leader")
