"""Tests of how the chart adapts its alerts and scrape targets to the values of a Helm release."""

from pathlib import Path
from typing import Any

import pytest
import yaml

from deploy.monitoring.without_operator import scrape_config
from tests.support.deploy.prometheus_targets import scraped
from tests.support.deploy.promtool import check_queries, check_query
from tests.support.deploy.rendered_chart import Deployment, Object
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import PROMETHEUS

FIRING = 'count by (alertname) (ALERTS{alertstate="firing"})'
STANDBY = "RaftqNoReadyStandby"


def rules(deployment: Deployment, **values: Any) -> dict[str, Object]:
    """Render the alerts, and move them to the namespace of the series that `check_query` creates."""
    chart = deployment.template(monitoring={"prometheusRule": {"enabled": True}}, **values)
    [group, _] = chart.one("PrometheusRule")["spec"]["groups"]
    return {rule["alert"]: rule | {"expr": rule["expr"].replace('"here"', '"raftq"')} for rule in group["rules"]}


@PROMETHEUS.mark
@pytest.mark.parametrize(
    ("is_external", "series", "alerts"),
    [
        pytest.param(False, {}, [], id="stopped"),
        pytest.param(False, {'raftq_leaderless_seconds{pod="0"}': "0+15x50"}, ["RaftqNoLeader"], id="started again"),
        pytest.param(True, {}, ["RaftqNoLeader", "RaftqMetricsAbsent"], id="scaled by others"),
    ],
)
def test_release_without_replicas_expects_no_metrics(
    deployment: Deployment, tmp_path: Path, is_external: bool, series: dict[str, str], alerts: list[str]
) -> None:
    rendered = rules(deployment, replicaCount=0, externalScaling=is_external)
    expected = {FIRING: {f'alertname="{each}"': 1 for each in alerts}}
    check_queries(tmp_path, series, expected, "11m", [*rendered.values()], every="1m")


@PROMETHEUS.mark
@pytest.mark.parametrize(("nofailover", "expected"), [([2, 4], {f'alertname="{STANDBY}"': 1}), ([1, 4], {})])
def test_ready_pod_that_may_not_lead_is_no_standby(
    deployment: Deployment, tmp_path: Path, nofailover: list[int], expected: dict[str, int]
) -> None:
    series = {}
    for ordinal, is_ready in enumerate((1, 0, 1, 0, 1)):
        pod = f'{{pod="raftq-{ordinal}"}}'
        series[f"raftq_is_leader{pod}"] = f"{int(ordinal == 0)}x50"
        series[f"raftq_pod_ready{pod}"] = f"{is_ready}x50"
        series[f"raftq_api_last_success_timestamp_seconds{pod}"] = "0+15x50"
    rule = rules(deployment, replicaCount=5, nofailover=nofailover)[STANDBY]
    check_query(tmp_path, series, FIRING, "11m", expected, [rule])


@pytest.mark.parametrize(
    ("values", "is_expected"),
    [
        ({"followPodReadiness": False}, False),
        ({"extraArgs": ["--follow-pod-readiness=off"]}, False),
        ({"extraArgs": ["--application-exec=/hook"]}, False),
        ({"extraArgs": ["--application-exec=/hook"], "followPodReadiness": True}, True),
    ],
)
def test_ready_standby_is_expected_only_if_leadership_follows_readiness(
    deployment: Deployment, values: dict[str, Any], is_expected: bool
) -> None:
    assert (STANDBY in rules(deployment, **values)) is is_expected


@PROMETHEUS.mark
def test_proxy_is_scraped_without_the_label_by_which_queries_select_members(
    deployment: Deployment, tmp_path: Path
) -> None:
    chart = deployment.template(
        monitoring={"podMonitor": {"enabled": True}},
        extraContainers=[{"name": "web", "image": "x"}],
        proxy={"ports": [{"name": "web-proxy", "port": 8081, "targetPort": 8080}]},
    )
    pod = chart.pod() | {"status": {"phase": "Running", "podIP": "10.0.0.1"}}
    pod["metadata"] = pod["metadata"] | {"name": "raftq-0", "namespace": "here"}
    [agent], [proxy] = (scraped(scrape_config(chart.one("PodMonitor"), index), [pod], tmp_path) for index in (0, 1))
    assert (agent["cluster"], proxy.get("cluster"), proxy["proxy_cluster"]) == ("raftq", None, "raftq")
    assert "raftq_cluster" not in proxy
    assert agent["job"] != proxy["job"]


@PROMETHEUS.mark
def test_configuration_for_a_plain_prometheus_scrapes_the_proxy(deployment: Deployment, tmp_path: Path) -> None:
    chart = deployment.template(proxy={"ports": [{"name": "web-proxy", "port": 8081, "targetPort": 8080}]})
    pod = chart.pod() | {"status": {"phase": "Running", "podIP": "10.0.0.1"}}
    pod["metadata"] = pod["metadata"] | {"name": "raftq-0", "namespace": "raftq"}
    _, job = yaml.safe_load((REPOSITORY / "deploy/monitoring/prometheus.yaml").read_text())["scrape_configs"]
    [target] = scraped(job, [pod], tmp_path)
    assert target.items() >= {"__address__": "10.0.0.1:7481", "namespace": "raftq", "proxy_cluster": "raftq"}.items()
