"""Tests of the chart as a whole: its objects, their names, the example values and `helm test`."""

import io
import json
import re
import time
import urllib.request
from collections.abc import Callable
from contextlib import nullcontext
from itertools import chain, count
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml

from raftq_k8s.config.loader import all_settings
from raftq_k8s.release import VERSION
from raftq_k8s.status.verdict.facts import HealthReport
from raftq_k8s.status.verdict.problems import find_routing_problems
from tests.support.deploy.rendered_chart import CHART, Deployment, selected

ALL_VALUES = sorted((CHART / "ci").glob("*-values.yaml"))


@pytest.mark.parametrize("values", ALL_VALUES, ids=lambda path: path.stem)
def test_every_example_of_values_passes_lint_and_renders(deployment: Deployment, values: Path) -> None:
    deployment.lint(values)
    assert deployment.template(files=(values,)).agent()["image"]


def test_no_values_make_exactly_these_objects(deployment: Deployment) -> None:
    assert deployment.template().names() == {
        ("StatefulSet", "raftq"),
        ("Service", "raftq"),
        ("Service", "raftq-headless"),
        ("Service", "raftq-leader"),
        ("Service", "raftq-followers"),
        ("Service", "raftq-leader-direct"),
        ("ServiceAccount", "raftq"),
        ("ConfigMap", "raftq-bootstrap"),
        ("ConfigMap", "raftq-initial-cluster"),
        ("Role", "raftq"),
        ("RoleBinding", "raftq"),
        ("Role", "raftq-leader-direct"),
        ("RoleBinding", "raftq-leader-direct"),
        ("Role", "raftq-bridge"),
        ("RoleBinding", "raftq-bridge"),
        ("PodDisruptionBudget", "raftq"),
        ("Secret", "raftq-auth"),
    }


def test_everything_is_named_after_the_release(deployment: Deployment) -> None:
    endings = {name.removeprefix("election") for _, name in deployment.template(release="election").names()}
    services = {"-headless", "-leader", "-leader-direct", "-followers"}
    assert endings == {"", "-auth", "-bootstrap", "-bridge", "-initial-cluster", *services}


def too_long(where: str, value: Any) -> list[str]:
    """Return the labels whose values exceed the 63 characters that Kubernetes allows."""
    if isinstance(value, dict):
        labels = value.items() if where in ("labels", "matchLabels", "selector") else ()
        here = [f"{where}: {name}={text}" for name, text in labels if isinstance(text, str) and len(text) > 63]
        return [*here, *chain.from_iterable(too_long(key, part) for key, part in value.items())]
    return [found for part in value for found in too_long(where, part)] if isinstance(value, list) else []


@pytest.mark.parametrize(("length", "direct_route"), [(49, True), (52, False)])
def test_the_longest_name_is_valid_in_all_objects(deployment: Deployment, length: int, direct_route: bool) -> None:
    """A Service's name must be a DNS label, and is also a label value on the Service's EndpointSlices."""
    chart = deployment.template(
        release="n" * length,
        tests=True,
        directRoute={"enabled": direct_route},
        leaderServices={"enabled": True},
        nofailover=[2],
        peers={"authentication": "tls", "issuerRef": {"name": "mine"}},
        monitoring={"podMonitor": {"enabled": True}, "prometheusRule": {"enabled": True}},
    )
    longest = {"Service": 63, "StatefulSet": 52}
    names = [(kind, name) for kind, name in chart.names() if len(name) > longest.get(kind, 253)]
    assert [*names, *chain.from_iterable(too_long("", each) for each in chart)] == []


@pytest.mark.parametrize("file", [CHART / "values.yaml", *ALL_VALUES], ids=lambda path: path.stem)
def test_examples_name_settings_that_there_are(file: Path) -> None:
    text = file.read_text()
    variables = {setting.variable for setting in all_settings().values()}
    assert set(re.findall(r"\bRAFTQ_\w+", text)) <= variables
    assert set(re.findall(r"(?<![-\w])--[a-z][-a-z]+(?==)", text)) <= {
        each.flag for each in all_settings().values()
    } | {"--replicas", "--close-after", "--on-outage"}  # options of kubectl, the proxy and the wrapper


def test_the_pod_of_helm_test_is_no_member(deployment: Deployment) -> None:
    chart = deployment.template(tests=True)
    labels = chart.one("Pod")["metadata"]["labels"]
    assert not selected(chart.one("StatefulSet")["spec"]["selector"]["matchLabels"], labels)


@pytest.mark.parametrize("leads", [True, False])
def test_helm_test_ends_the_proxy_of_a_service_mesh(
    deployment: Deployment, monkeypatch: pytest.MonkeyPatch, leads: bool, snapshot: Callable[..., None]
) -> None:
    """Otherwise the proxy would keep the pod running."""
    requests = []

    def urlopen(request: urllib.request.Request, timeout: float) -> io.BytesIO:
        requests.append((request.get_method(), request.full_url))
        if "raftq-leader" not in request.full_url:
            raise ConnectionRefusedError
        return io.BytesIO(json.dumps({"is_me": leads}).encode())

    [container] = deployment.template(tests=True).one("Pod")["spec"]["containers"]
    monkeypatch.setattr(urllib.request, "urlopen", urlopen)
    monkeypatch.setattr(time, "monotonic", count(0.0, 31.0).__next__)
    with nullcontext() if leads else pytest.raises(OSError) as raised:  # noqa: PT011
        exec(container["command"][-1], {})
    if raised is not None:
        snapshot(str(raised.value))
    assert requests == [
        ("GET", "http://raftq-leader:7480/leader"),
        ("POST", "http://localhost:15020/quitquitquit"),
        ("POST", "http://localhost:4191/shutdown"),
    ]


@pytest.mark.parametrize("is_lost", [False, True])
def test_helm_test_fails_while_the_proxy_has_no_leader(
    deployment: Deployment, monkeypatch: pytest.MonkeyPatch, is_lost: bool
) -> None:
    problems = find_routing_problems("raftq-0", HealthReport(proxy_without_leader=is_lost), None)
    answers = {"leader": {"is_me": True}, "cluster": {"routing_problems": list(problems)}}

    def urlopen(request: urllib.request.Request, timeout: float) -> io.BytesIO:
        return io.BytesIO(msgspec.json.encode(answers.get(request.full_url.rpartition("/")[2])))

    [container] = deployment.template(leaderPorts=[8080], tests=True).one("Pod")["spec"]["containers"]
    monkeypatch.setattr(urllib.request, "urlopen", urlopen)
    monkeypatch.setattr(time, "monotonic", count(0.0, 31.0).__next__)
    with pytest.raises(OSError, match="raftq-0") if is_lost else nullcontext():
        exec(container["command"][-1], {})


def test_the_chart_can_be_part_of_another(deployment: Deployment) -> None:
    assert deployment.template(**{"global": {"anything": {"goes": 1}}})


def test_two_renderings_are_equal(deployment: Deployment) -> None:
    """Passing the defaults as a file makes Helm run again: the fixture remembers the result for equal inputs."""
    assert deployment.template(tests=True) == deployment.template(tests=True, files=(CHART / "values.yaml",))


def test_the_chart_installs_the_agent_of_this_version() -> None:
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == VERSION
