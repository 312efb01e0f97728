"""`raftq doctor` compares the PodMonitor and the PrometheusRule with the selectors of Prometheus."""

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.installation.monitoring import POD_MONITOR, RULE, Monitoring, check_monitoring
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import ObjectMeta
from tests.support.cli.stuck_objects import metadata

RELEASE = {"matchLabels": {"release": "stack"}}


def prometheus(selector=RELEASE, namespaces={}, namespace="monitoring"):  # noqa: B006
    spec = {"podMonitorSelector": selector, "podMonitorNamespaceSelector": namespaces}
    return {"metadata": {"namespace": namespace, "name": "main"}, "spec": spec}


def check(*servers, kind=POD_MONITOR, **labels):
    found = go_json.convert(metadata("raftq", labels=labels), ObjectMeta)
    [finding] = check_monitoring(Monitoring([(kind, found)], servers, {"team": "shop"}))
    return finding


@pytest.mark.parametrize(
    "server",
    [prometheus(), prometheus({}), prometheus({}, None, "shop"), prometheus({}, {"matchLabels": {"team": "shop"}})],
)
def test_one_selecting_prometheus_is_enough(server):
    assert check(prometheus(None, namespace="other"), server, release="stack").state is Severity.OK


@pytest.mark.parametrize(
    ("server", "named"),
    [
        (prometheus(), "release=stack"),
        (prometheus(), "monitoring.podMonitor.labels"),
        (prometheus({"matchExpressions": [{"key": "release", "operator": "DoesNotExist"}]}), "monitoring.labels"),
        (prometheus(None), "podMonitorSelector"),
        (prometheus({}, None), "podMonitorNamespaceSelector"),
        (prometheus({}, {"matchLabels": {"monitored": "yes"}}), "monitored=yes"),
        (prometheus({"matchExpressions": [{"key": "tier", "operator": "Exists"}]}), "tier"),
    ],
)
def test_warning_names_what_is_missing(server, named):
    finding = check(server, release="wrong")
    assert finding.state is Severity.WARNING
    assert named in finding.advice


def test_rules_have_their_own_selectors():
    assert "ruleSelector" in check(prometheus({}), kind=RULE).advice


def test_check_is_skipped_without_a_prometheus():
    assert check().state is Severity.SKIPPED
