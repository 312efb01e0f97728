"""`raftq doctor` finds the causes for which Prometheus cannot use a PodMonitor that it selects."""

import msgspec
import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.common.installations import SIDECAR_LABEL
from raftq_k8s.cli.doctor.installation.monitoring import check_monitoring
from raftq_k8s.cli.doctor.installation.reading import read_monitoring
from raftq_k8s.kube.errors import KubeForbidden, KubeNotFound
from tests.support.cli.stuck_objects import event, metadata

TOKEN = {"authorization": {"credentials": {"name": "own", "key": "metrics-token"}}}
CA = {"tlsConfig": {"ca": {"secret": {"name": "own", "key": "ca.crt"}}}}

# Causes in the words of the Prometheus Operator 0.93.0.
RELABELING = "relabelConfigs: [2]: relabel configuration for hashmod requires non-zero modulus"
TIMEOUT = 'scrapeTimeout "45s" greater than scrapeInterval "30s"'
NO_KEY = 'key "metrics-token" in secret "own" not found'
NO_SECRET = 'unable to get secret "own": secrets "own" not found'
NO_CONFIG_MAP = 'key "ca.crt" in configmap "trust" not found'


class MonitoringApi:
    """Serves manifests by the plural of their kind. The user may not read a kind that has `None` instead."""

    namespace = "shop"

    def __init__(self, manifests):
        self._manifests = manifests

    def in_namespace(self, namespace):
        return self

    async def list(self, resource, **selectors):
        if (manifests := self._manifests.get(resource.plural, ())) is None:
            raise KubeForbidden(resource.plural)
        return [resource.decode(msgspec.json.encode(each)) for each in manifests]

    async def get(self, resource, name):
        if not (found := await self.list(resource)):
            raise KubeNotFound(name)
        return found[0]


def prometheus(name="main", **spec):
    return {"metadata": metadata(name), "spec": {"podMonitorSelector": {}, **spec}}


def secret(value=b"s3same", key="metrics-token"):
    return {"metadata": metadata("own"), "data": {key: value, "token": b"old\nnew\n"}}


def rejection(cause, **subject):
    message = f'"shop/raftq" was rejected due to invalid configuration: endpoint[0]: {cause}'
    return event("raftq", "InvalidConfiguration", message) | {"involvedObject": metadata("raftq", **subject)}


async def check(endpoint, labels=(), **manifests):
    monitor = {"metadata": metadata("raftq", labels=dict(labels)), "spec": {"podMetricsEndpoints": [endpoint] * 2}}
    defaults = {"podmonitors": [monitor], "prometheuses": [prometheus()], "secrets": [secret()]}
    api = MonitoringApi(defaults | manifests | {"namespaces": [{"metadata": metadata("shop")}]})
    return list(check_monitoring(await read_monitoring(api, None)))


async def states(endpoint, **manifests):
    return [each.state.value for each in await check(endpoint, **manifests)]


@pytest.mark.parametrize("token", [b"s3same\n", b"s3same\r", b"s3same\nsecond"])
async def test_line_break_in_the_token_is_reported_without_the_token(token):
    [finding] = await check(TOKEN, secrets=[secret(token)])
    assert finding.state is Severity.WARNING
    assert "metrics-token" in finding.advice
    assert "s3same" not in repr(finding)


async def test_other_keys_may_contain_line_breaks():
    assert await states(TOKEN) == ["ok"]
    assert await states(CA, secrets=[secret(b"PEM\n", "ca.crt")]) == ["ok"]


@pytest.mark.parametrize("secrets", [[], [secret(key="other")]], ids=["Secret", "key"])
@pytest.mark.parametrize(("endpoint", "key"), [(TOKEN, "metrics-token"), (CA, "ca.crt")])
async def test_missing_secret_or_key_is_reported_without_an_event(endpoint, key, secrets):
    [finding] = await check(endpoint, secrets=secrets)
    assert finding.state is Severity.WARNING
    assert key in finding.found


@pytest.mark.parametrize(
    ("limit", "interval", "of_prometheus", "state"),
    [
        ("45s", None, None, "warning"),
        ("30s", None, None, "ok"),
        ("45s", None, "1m", "ok"),
        ("45s", "1m", "30s", "ok"),
        ("20s", "15s", "30s", "warning"),
        ("1m1s", "60s", "30s", "warning"),
        ("500ms", "1s", "30s", "ok"),
        (None, "5s", "30s", "ok"),
    ],
)
async def test_timeout_must_not_exceed_the_interval_that_applies(limit, interval, of_prometheus, state):
    servers = [prometheus(scrapeInterval=of_prometheus), prometheus("b", scrapeInterval="1s", podMonitorSelector=None)]
    assert await states({"scrapeTimeout": limit, "interval": interval}, prometheuses=servers) == [state]


@pytest.mark.parametrize("labels", [{}, {SIDECAR_LABEL: "store"}])
async def test_advice_names_helm_values_only_for_the_chart(labels):
    findings = await check({"scrapeTimeout": "45s"}, labels, events=[rejection(RELABELING)])
    assert ["monitoring.podMonitor" in each.advice for each in findings] == [not labels] * 2


async def test_event_about_the_current_pod_monitor_is_quoted():
    [finding] = await check({}, events=[rejection(RELABELING)])
    assert finding.state is Severity.WARNING
    assert RELABELING in finding.found


@pytest.mark.parametrize("subject", [{"resourceVersion": "811"}, {"uid": "other"}])
async def test_event_about_an_earlier_version_or_another_object_is_ignored(subject):
    assert await states({}, events=[rejection(RELABELING, **subject)]) == ["ok"]


@pytest.mark.parametrize("cause", [TIMEOUT, NO_KEY, NO_SECRET])
async def test_event_is_ignored_after_a_repair_of_another_object(cause):
    servers = [prometheus(scrapeInterval="1m")]
    assert await states(TOKEN | {"scrapeTimeout": "45s"}, prometheuses=servers, events=[rejection(cause)]) == ["ok"]


def elsewhere():
    server = prometheus(podMonitorNamespaceSelector={})
    return server | {"metadata": metadata("main", namespace="monitoring")}


@pytest.mark.parametrize("cause", [NO_KEY, NO_SECRET])
@pytest.mark.parametrize("servers", [[elsewhere()], None], ids=["other namespace", "unknown"])
async def test_key_that_appeared_after_the_rejection_needs_a_new_label(cause, servers):
    findings = await check(TOKEN, prometheuses=servers, events=[rejection(cause)])
    [warning] = [each for each in findings if each.state is Severity.WARNING]
    assert warning.advice.endswith("label podmonitor raftq --overwrite reloaded=812")


@pytest.mark.parametrize("events", [[], [rejection(NO_KEY, resourceVersion="811")]], ids=["expired", "labelled"])
async def test_advice_of_a_new_label_ends_with_the_event(events):
    assert await states(TOKEN, prometheuses=[elsewhere()], events=events) == ["ok"]


async def test_new_label_is_not_advised_while_the_key_is_missing():
    [finding] = await check(TOKEN, prometheuses=[elsewhere()], secrets=[secret(key="a")], events=[rejection(NO_KEY)])
    assert "reloaded" not in finding.advice


@pytest.mark.parametrize(
    ("cause", "denied"), [(TIMEOUT, {"prometheuses": None}), (NO_KEY, {"secrets": None}), (NO_CONFIG_MAP, {})]
)
async def test_event_whose_cause_cannot_be_checked_is_quoted_without_a_warning(cause, denied):
    findings = await check(TOKEN, events=[rejection(cause)], **denied)
    assert [each.state for each in findings if cause in each.found] == [Severity.SKIPPED]


async def test_missing_permissions_cause_no_warning():
    assert await states(TOKEN, secrets=None) == ["ok", "skipped"]
    assert await states(TOKEN, events=None) == ["ok"]
    assert await states({"scrapeTimeout": "45s"}, prometheuses=None) == ["skipped"]


async def test_token_is_checked_with_permissions_for_only_one_namespace():
    assert await states(TOKEN, secrets=[secret(b"s3same\n")], prometheuses=None) == ["skipped", "warning"]


async def test_rules_of_the_operator_are_not_applied_to_other_collectors():
    assert await states(TOKEN, secrets=[secret(b"s3same\n")], prometheuses=[]) == ["skipped"]
