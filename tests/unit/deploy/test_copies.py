"""Several copies of the chart in one release: a parent chart with an alias for each."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from tests.support.deploy.rendered_chart import CHART, Deployment, Refused


@pytest.fixture
def parent(tmp_path: Path) -> Path:
    """A chart with the parts `jobs` and `queue`."""
    dependencies = [{"name": "raftq", "version": "*", "alias": alias} for alias in ("jobs", "queue")]
    chart = {"apiVersion": "v2", "name": "shop", "version": "0.1.0", "dependencies": dependencies}
    shutil.copytree(CHART, tmp_path / "shop" / "charts" / "raftq")
    (tmp_path / "shop" / "Chart.yaml").write_text(yaml.safe_dump(chart))
    return tmp_path / "shop"


def test_copies_have_names_of_their_own(deployment: Deployment, parent: Path) -> None:
    chart = deployment.template(chart=parent, release="shop")
    assert {name for kind, name in chart.names() if kind == "StatefulSet"} == {"shop-jobs", "shop-queue"}
    assert len(chart.names()) == len(chart)


def test_each_copy_selects_its_own_pods(deployment: Deployment, parent: Path) -> None:
    chart = deployment.template(chart=parent, jobs={"fullnameOverride": "jobs"}, queue={"fullnameOverride": "queue"})
    pods = {
        name: chart.one("StatefulSet", name)["spec"]["template"]["metadata"]["labels"] | {"role": "leader"}
        for name in ("jobs", "queue")
    }
    for each in chart:
        if each["kind"] in ("Service", "PodDisruptionBudget", "StatefulSet"):
            selector = each["spec"]["selector"]
            pairs = selector.get("matchLabels", selector) | {"role": "leader"}
            copy = each["metadata"]["name"].partition("-")[0]
            selected = {name for name, labels in pods.items() if pairs.items() <= labels.items()}
            assert selected == (set() if each["metadata"]["name"].endswith("-direct") else {copy})


def test_copies_with_the_same_name_are_refused(
    deployment: Deployment, parent: Path, snapshot: Callable[..., None]
) -> None:
    same = {"fullnameOverride": "same"}
    with pytest.raises(Refused) as refusal:
        deployment.template(chart=parent, jobs=same, queue=same)
    snapshot(refusal.value.chart_message)
