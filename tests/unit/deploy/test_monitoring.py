"""Tests of the chart's objects for the Prometheus Operator and Grafana, and of the files for a plain Prometheus."""

import gzip
import json
import re
import shutil
import sys
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest
import yaml

from deploy.monitoring import without_operator
from raftq_k8s.agent.features import METRICS
from tests.support import processes
from tests.support.deploy.prometheus_targets import scraped
from tests.support.deploy.rendered_chart import CHART, Deployment, Object, Objects, Refused, allowed
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import PROMETHEUS

ALERTS = sorted((CHART / "alerts").glob("*.yaml"))
ALL_ON = {"podMonitor": {"enabled": True}, "prometheusRule": {"enabled": True}, "grafanaDashboard": {"create": True}}


def rules(deployment: Deployment, **values: Any) -> dict[str, Object]:
    """Render the chart's PrometheusRule with the given values, and return its alerts by name."""
    given = {"prometheusRule": {"enabled": True, **values}}
    [group, _] = deployment.template(monitoring=given).one("PrometheusRule")["spec"]["groups"]
    return {rule["alert"]: rule for rule in group["rules"]}


@PROMETHEUS.mark
def test_each_pod_is_scraped_once_even_with_an_application_in_it(deployment: Deployment, tmp_path: Path) -> None:
    application = {"name": "application", "image": "x", "ports": [{"name": "web", "containerPort": 80}]}
    chart = deployment.template(release="orders", monitoring=ALL_ON, extraContainers=[application], tests=True)
    status = {"phase": "Running", "podIP": "10.0.0.1"}
    members = [
        {**chart.pod(), "metadata": {**chart.pod()["metadata"], "name": name, "namespace": "here"}, "status": status}
        for name in ("orders-0", "orders-1")
    ]
    others = [{**chart.one("Pod"), "status": status}]
    targets = scraped(without_operator.scrape_config(chart.one("PodMonitor")), [*members, *others], tmp_path)
    assert sorted((each["namespace"], each["cluster"], each["pod"], each["__address__"]) for each in targets) == [
        ("here", "orders", "orders-0", "10.0.0.1:7480"),
        ("here", "orders", "orders-1", "10.0.0.1:7480"),
    ]
    assert {each["raftq_cluster"] for each in targets} == {"orders"}


@PROMETHEUS.mark
def test_plain_file_scrapes_the_agent_beside_a_port_named_http(deployment: Deployment, tmp_path: Path) -> None:
    application = {"name": "application", "image": "x", "ports": [{"name": "http", "containerPort": 80}]}
    pod = deployment.template(extraContainers=[application]).pod()
    pod["metadata"] |= {"name": "raftq-0", "namespace": "raftq"}
    pod["status"] = {"phase": "Running", "podIP": "10.0.0.1"}
    agents, _ = yaml.safe_load((REPOSITORY / "deploy/monitoring/prometheus.yaml").read_text())["scrape_configs"]
    assert [each["__address__"] for each in scraped(agents, [pod], tmp_path)] == ["10.0.0.1:7480"]


def test_network_policy_lets_prometheus_in(deployment: Deployment) -> None:
    chart = deployment.template(monitoring=ALL_ON, networkPolicy={"allowExternal": True})
    [endpoint] = chart.one("PodMonitor")["spec"]["podMetricsEndpoints"]
    ports = {each["name"]: each["containerPort"] for each in chart.agent()["ports"]}
    assert allowed(chart.one("NetworkPolicy"), ports[endpoint["port"]], {"app.kubernetes.io/name": "prometheus"})


def test_pod_monitor_carries_the_given_settings(deployment: Deployment) -> None:
    relabeling = {"targetLabel": "region", "replacement": "eu"}
    values = {
        "interval": "10s",
        "scrapeTimeout": "5s",
        "scheme": "https",
        "tlsConfig": {"insecureSkipVerify": True},
        "relabelings": [relabeling],
        "metricRelabelings": [{"action": "drop"}],
    }
    given = {"podMonitor": {"enabled": True, "labels": {"release": "prometheus"}, **values}}
    monitor = deployment.template(monitoring=given).one("PodMonitor")
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    [endpoint] = monitor["spec"]["podMetricsEndpoints"]
    *own, other = endpoint.pop("relabelings")
    assert [each["targetLabel"] for each in own] == ["cluster", "raftq_cluster"]
    assert [other] == [each | {"action": "replace"} for each in values.pop("relabelings")]
    assert values.items() <= endpoint.items()


def test_each_relabeling_names_its_action(deployment: Deployment) -> None:
    """The CRD adds a missing action, which Argo CD reports as a difference after a server-side apply."""
    given = dict.fromkeys(("relabelings", "metricRelabelings"), ({"targetLabel": "region", "replacement": "eu"},))
    proxy = {"ports": [{"name": "web-proxy", "port": 8081, "targetPort": 8080}]}
    chart = deployment.template(monitoring={"podMonitor": {"enabled": True, **given}}, proxy=proxy)
    sidecar = yaml.safe_load((REPOSITORY / "deploy/sidecar/pod-monitor/pod-monitor.yaml").read_text())
    endpoints = [*chart.one("PodMonitor")["spec"]["podMetricsEndpoints"], *sidecar["spec"]["podMetricsEndpoints"]]
    actions = [each.get("action") for endpoint in endpoints for key in given for each in endpoint.get(key, ())]
    assert actions == ["replace"] * 10


def test_alerts_of_a_release_look_at_this_release_alone(deployment: Deployment) -> None:
    """Several Helm releases can share one Prometheus, and each has its own rules."""
    for rule in rules(deployment).values():
        expression = re.sub(r"{\s+", "{", rule["expr"])
        for metric, rest in re.findall(r"\b(?!raftq_cluster\b)(raftq[_:][\w:]+|ALERTS)(?=(.*))", expression):
            label = "proxy_cluster" if metric.startswith("raftq_proxy_") else "(raftq_|exported_)?cluster"
            assert re.match(rf'{{namespace="here",{label}(="raftq"|=~"raftq\|")', rest), rule["alert"]
        assert "$" not in expression


@pytest.mark.parametrize("file", ALERTS, ids=lambda file: file.stem)
def test_alert_uses_metrics_that_exist_and_has_a_runbook(file: Path) -> None:
    rule = yaml.safe_load(file.read_text())
    assert rule["alert"] == file.stem
    series = {name for metric in METRICS.values() for name in metric.series}
    series.update(re.findall(r"\braftq_proxy_\w+", (REPOSITORY / "docs/proxy.md").read_text()))
    assert {*re.findall(r"\braftq_\w+", rule["expr"])} <= series
    assert rule["labels"]["severity"] in ("critical", "warning", "info")
    assert rule["annotations"].keys() == {"summary", "description", "runbook_url"}
    assert rule["annotations"]["runbook_url"] == f"docs/runbooks/{file.stem}.md"
    assert (REPOSITORY / rule["annotations"]["runbook_url"]).exists()


def test_single_alerts_can_be_left_out(deployment: Deployment) -> None:
    left = rules(deployment, excludeRules=["RaftqVersionSkew", "RaftqSlowDisk"])
    assert {file.stem for file in ALERTS} - left.keys() == {"RaftqVersionSkew", "RaftqSlowDisk"}


def test_unknown_alert_cannot_be_left_out(deployment: Deployment) -> None:
    with pytest.raises(Refused) as refusal:
        rules(deployment, excludeRules=["NoLeader"])
    assert {"excludeRules", "NoLeader", "RaftqNoLeader"} <= set(re.findall(r"\w+", refusal.value.chart_message))


def test_alerts_get_the_given_labels_and_links(deployment: Deployment) -> None:
    alerts = rules(deployment, additionalLabels={"team": "storage"}, runbookUrl="https://docs.example/ALERT.html")
    assert alerts["RaftqNoLeader"]["labels"] == {"severity": "critical", "raftq_cluster": "raftq", "team": "storage"}
    assert alerts["RaftqNoLeader"]["annotations"]["runbook_url"] == "https://docs.example/RaftqNoLeader.html"


def test_overview_links_to_the_given_runbooks(deployment: Deployment) -> None:
    given = ALL_ON | {"prometheusRule": {"runbookUrl": "https://docs.example/ALERT.html"}}
    [text] = deployment.template(monitoring=given).one("ConfigMap", "raftq-dashboard-overview")["data"].values()
    assert '"https://docs.example/${__field.labels.alertname}.html"' in json.dumps(json.loads(text))


@pytest.fixture
def with_dashboard(tmp_path: Path) -> Path:
    """Return a copy of the chart that has an additional dashboard named `example`."""
    copy = shutil.copytree(CHART, tmp_path / "chart")
    (copy / "dashboards").mkdir(exist_ok=True)
    (copy / "dashboards" / "example.json").write_text('{\n  "title": "{{pod}}",\n  "panels": []\n}\n')
    return copy


def test_sidecar_of_grafana_finds_each_dashboard(deployment: Deployment, with_dashboard: Path) -> None:
    given = {"create": True, "namespace": "grafana", "annotations": {"grafana_folder": "Raftq"}}
    chart = deployment.template(chart=with_dashboard, monitoring={"grafanaDashboard": given})
    config_map = chart.one("ConfigMap", "raftq-dashboard-example")
    assert config_map["metadata"]["namespace"] == "grafana"
    assert config_map["metadata"]["labels"]["grafana_dashboard"] == "1"
    assert config_map["metadata"]["annotations"] == {"grafana_folder": "Raftq"}
    assert json.loads(config_map["data"]["raftq-example.json"]) == {"title": "{{pod}}", "panels": []}


def test_each_dashboard_takes_less_than_half_of_the_annotation_of_a_client_side_apply(deployment: Deployment) -> None:
    """Kubernetes limits annotations to 256 KiB. kubectl escapes `<`, `>` and `&` in 6 bytes each."""
    longest = {"release": "r" * 52, "namespace": "n" * 63, "directRoute": {"enabled": False}}
    for each in deployment.template(**longest, monitoring=ALL_ON):
        assert len(re.sub("[<>&]", "escape", json.dumps(each))) < 130_000


def test_release_record_of_helm_fits_into_its_secret(deployment: Deployment) -> None:
    """Helm stores the compressed chart and manifest in a Secret. Leave half of its 1 MiB for values and growth."""
    files = {str(file): b64encode(file.read_bytes()).decode() for file in CHART.rglob("*") if file.is_file()}
    record = json.dumps({"chart": files, "manifest": yaml.safe_dump_all(deployment.template(monitoring=ALL_ON))})
    assert len(b64encode(gzip.compress(record.encode()))) < 1 << 19


def test_plain_files_are_what_the_chart_gives_to_the_operator(helm: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(Path(helm).parent), prepend=":")
    checked = processes.run([sys.executable, without_operator.__file__, "--check"], check=False)
    assert checked.returncode == 0, "run `make manifests`, and commit deploy/monitoring"


def test_one_switch_creates_everything_with_one_set_of_labels(deployment: Deployment) -> None:
    shared = {"release": "prometheus", "team": "shop"}
    chart = deployment.template(monitoring={"enabled": True, "labels": shared, "podMonitor": {"labels": {"team": "a"}}})
    dashboard = chart.one("ConfigMap", "raftq-dashboard-overview")
    assert chart.one("PodMonitor")["metadata"]["labels"].items() >= (shared | {"team": "a"}).items()
    assert chart.one("PrometheusRule")["metadata"]["labels"].items() >= shared.items()
    assert dashboard["metadata"]["labels"].items() >= (shared | {"grafana_dashboard": "1"}).items()
    assert deployment.template(monitoring={"labels": shared}) == deployment.template()


def monitored(chart: Objects) -> set[str]:
    objects = {
        "podMonitor": ("PodMonitor", "raftq"),
        "prometheusRule": ("PrometheusRule", "raftq"),
        "grafanaDashboard": ("ConfigMap", "raftq-dashboard-overview"),
    }
    return {part for part, name in objects.items() if name in chart.names()}


@pytest.mark.parametrize("omitted", [["prometheusRule"], ["podMonitor", "grafanaDashboard"]], ids=str)
def test_false_beneath_the_one_switch_wins(deployment: Deployment, chart_with_notes: Path, omitted: list[str]) -> None:
    switches = {part: dict.fromkeys(ALL_ON[part], False) for part in omitted}
    chart = deployment.template(chart=chart_with_notes, monitoring={"enabled": True, **switches})
    assert monitored(chart) == ALL_ON.keys() - omitted
    assert "monitoring.enabled" not in chart.notes()


def test_one_switch_overrides_all_three_with_a_note(deployment: Deployment, chart_with_notes: Path) -> None:
    all_off = {part: dict.fromkeys(switches, False) for part, switches in ALL_ON.items()}
    chart = deployment.template(chart=chart_with_notes, monitoring={"enabled": True, **all_off})
    assert monitored(chart) == ALL_ON.keys()
    assert all(f"{part}.{switch}" in chart.notes() for part, [switch] in ALL_ON.items())
