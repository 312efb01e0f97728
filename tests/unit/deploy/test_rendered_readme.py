"""The objects of the README's values file are recorded, so that a change of a route shows up as a diff.

To record them again, run this file with `--update-snapshots`, and review the diff in `tests/snapshots/rendered`.
"""

import pytest
import yaml

from raftq_k8s.release import VERSION
from tests.support import snapshots
from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.rendered_chart import Deployment
from tests.support.documented_commands import documented_file


def test_values_of_the_readme_render_the_recorded_objects(
    deployment: Deployment, request: pytest.FixtureRequest
) -> None:
    values = documented_file("values.yaml, for Mosquitto")
    with fake_cluster() as cluster:
        objects = deployment.template(cluster=cluster, **values)
    ordered = sorted(objects, key=lambda each: (each["kind"], each["metadata"]["name"]))
    text = yaml.safe_dump_all(ordered, sort_keys=False, width=200).replace(VERSION, "VERSION")

    recorded = snapshots.FOLDER / "rendered" / "mosquitto.yaml"
    if request.config.getoption("--update-snapshots"):
        recorded.write_text(text)
    assert text == recorded.read_text(), "If the change is intended, run this test with --update-snapshots."
