"""The examples that use leaderPorts need no other routing value, and fit the images that they name."""

from typing import Any

import pytest
import yaml

from tests.support.deploy.rendered_chart import Deployment
from tests.support.paths import REPOSITORY

EXAMPLES = REPOSITORY / "examples"
SERVICE_PORTS = {"mosquitto": 1883, "nginx": 80, "redis": 6379}


def load(path: str) -> Any:
    return yaml.safe_load((EXAMPLES / path).read_text())


@pytest.mark.parametrize(("example", "port"), SERVICE_PORTS.items())
def test_leader_ports_alone_routes_the_example_through_the_proxy(
    deployment: Deployment, example: str, port: int
) -> None:
    own = {"extraContainers", "extraVolumes", "extraObjects"}
    assert load(f"{example}/values.yaml").keys() - own == {"leaderPorts"}
    chart = deployment.template(files=(EXAMPLES / example / "values.yaml",))
    service = chart.one("Service", "raftq-leader")["spec"]
    [target] = [each["targetPort"] for each in service["ports"] if each["port"] == port]
    [proxy] = [each for each in chart.pod()["spec"]["containers"] if each["name"] == "raftq-proxy"]
    assert target in [each["name"] for each in proxy["ports"]]
    assert service["publishNotReadyAddresses"]


@pytest.mark.parametrize(("example", "user"), [("mosquitto", 1883), ("redis", 999)])
def test_public_image_keeps_its_entry_point_and_does_not_run_as_root(
    deployment: Deployment, example: str, user: int
) -> None:
    chart = deployment.template(files=(EXAMPLES / example / "values.yaml",))
    [container] = [each for each in chart.pod()["spec"]["containers"] if each["name"] == example]
    assert "command" not in container
    assert container["securityContext"]["runAsUser"] == user
    assert container["securityContext"]["runAsNonRoot"]
