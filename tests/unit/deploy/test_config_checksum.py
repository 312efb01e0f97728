"""A change of the application's configuration in `extraObjects` restarts the pods, and no other change does."""

from typing import Any

import pytest
import yaml

from tests.support.deploy.rendered_chart import Deployment, Object, Objects
from tests.support.paths import REPOSITORY

ANNOTATION = "raftq.io/config-checksum"
APP = {"name": "app", "image": "app"}
MOUNTS = {"volumeMounts": [{"name": "files", "mountPath": "/files"}]}
NAMED = {"name": "settings"}


def settings(kind: str, text: str, field: str = "data", **metadata: Any) -> Object:
    return {"apiVersion": "v1", "kind": kind, "metadata": NAMED | metadata, field: {"key": text}}


def mounting(**source: Any) -> Object:
    return {"extraContainers": [APP | MOUNTS], "extraVolumes": [{"name": "files", **source}]}


def variable(reference: str) -> Object:
    return {"extraContainers": [APP | {"env": [{"name": "A", "valueFrom": {reference: NAMED | {"key": "key"}}}]}]}


MOUNTED = mounting(configMap=NAMED)


def restarts(deployment: Deployment, values: Object, before: list[Any], after: list[Any]) -> bool:
    return (
        deployment.template(extraObjects=before, **values).pod()
        != deployment.template(extraObjects=after, **values).pod()
    )


def checksum(chart: Objects) -> str | None:
    found: str | None = chart.pod()["metadata"]["annotations"].get(ANNOTATION)
    return found


def test_mosquitto_example_restarts_when_it_stops_admitting_everyone(deployment: Deployment) -> None:
    text = (REPOSITORY / "examples" / "mosquitto" / "values.yaml").read_text()
    closed = text.replace("allow_anonymous true", "allow_anonymous false")
    assert deployment.template(**yaml.safe_load(text)).pod() != deployment.template(**yaml.safe_load(closed)).pod()


USES = {
    "ConfigMap volume": ("ConfigMap", "binaryData", MOUNTED),
    "Secret volume": ("Secret", "stringData", mounting(secret={"secretName": "settings"})),
    "projected ConfigMap": ("ConfigMap", "data", mounting(projected={"sources": [{"configMap": NAMED}]})),
    "projected Secret": ("Secret", "data", mounting(projected={"sources": [{"downwardAPI": {}}, {"secret": NAMED}]})),
    "ConfigMap variable": ("ConfigMap", "data", variable("configMapKeyRef")),
    "Secret variable": ("Secret", "data", variable("secretKeyRef")),
    "ConfigMap envFrom": ("ConfigMap", "data", {"extraContainers": [APP | {"envFrom": [{"configMapRef": NAMED}]}]}),
    "init container": ("Secret", "data", {"extraInitContainers": [APP | {"envFrom": [{"secretRef": NAMED}]}]}),
}


@pytest.mark.parametrize(("kind", "field", "values"), USES.values(), ids=USES)
def test_changed_data_restarts_the_pods(deployment: Deployment, kind: str, field: str, values: Object) -> None:
    assert restarts(deployment, values, [settings(kind, "b2xk", field)], [settings(kind, "bmV3", field)])


def test_object_counts_in_each_form_that_helm_accepts(deployment: Deployment) -> None:
    plain = settings("ConfigMap", "raftq")
    template = yaml.safe_dump(settings("ConfigMap", "{{ .Release.Name }}", namespace="here"))
    forms = [
        plain,
        f"# nothing\n---\n{template}".replace("\n", "\r\n"),
        {"apiVersion": "v1", "kind": "List", "items": [plain]},
    ]
    [found] = {checksum(deployment.template(extraObjects=[form], **MOUNTED)) for form in forms}
    assert found


@pytest.mark.parametrize(
    ("kind", "metadata", "values"),
    [
        ("ConfigMap", {"name": "dashboard"}, MOUNTED),
        ("ConfigMap", {"namespace": "other"}, MOUNTED),
        ("Secret", {}, MOUNTED),
        ("ConfigMap", {}, MOUNTED | {"extraContainers": [APP], "extraVolumeMounts": MOUNTS["volumeMounts"]}),
        ("ConfigMap", {}, MOUNTED | {"restartOnConfigChange": False}),
    ],
    ids=["other name", "other namespace", "other kind", "only the agent mounts it", "turned off"],
)
def test_other_object_leaves_no_trace_on_the_pods(
    deployment: Deployment, kind: str, metadata: Object, values: Object
) -> None:
    assert not restarts(deployment, values, [], [settings(kind, "new", **metadata)])


def test_labels_and_the_order_of_the_objects_restart_no_pod(deployment: Deployment) -> None:
    values = mounting(projected={"sources": [{"configMap": NAMED}, {"secret": NAMED}]})
    before = [settings("ConfigMap", "a"), settings("Secret", "a:b\nc:d\n", "stringData")]
    after = [before[1], settings("ConfigMap", "a", labels={"revision": "2"})]
    assert not restarts(deployment, values, before, after)


def test_removed_line_break_of_a_password_restarts_the_pods(deployment: Deployment) -> None:
    before, after = ([settings("Secret", text, "stringData")] for text in ("password\n", "password"))
    assert restarts(deployment, variable("secretKeyRef"), before, after)


def test_value_defaults_to_true_if_helm_omits_it(deployment: Deployment) -> None:
    """`helm upgrade --reuse-values` omits the defaults of values that an earlier chart lacked."""
    chart = deployment.template(extraObjects=[settings("ConfigMap", "a")], restartOnConfigChange=None, **MOUNTED)
    assert checksum(chart)


@pytest.mark.parametrize(
    "values", [mounting(configMap="settings"), {"extraContainers": [APP | {"envFrom": ["settings", None]}]}], ids=str
)
def test_malformed_reference_is_left_to_kubernetes(deployment: Deployment, values: Object) -> None:
    assert checksum(deployment.template(extraObjects=[settings("ConfigMap", "a")], **values)) is None


def test_checksum_describes_the_generated_data_that_helm_applies(deployment: Deployment) -> None:
    """A template that keeps its random password with `lookup` would otherwise restart the pods in the first upgrade."""
    chart = deployment.template(extraObjects=[settings("ConfigMap", "{{ randAlphaNum 20 }}")], **MOUNTED)
    kept = settings("ConfigMap", chart.one("ConfigMap", "settings")["data"]["key"])
    assert checksum(chart) == checksum(deployment.template(extraObjects=[kept], **MOUNTED))
