"""The chart as a part of a user's chart: `enabled`, `global` and `extraObjects`."""

import re
import shutil
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.deploy.rendered_chart import CHART, Deployment, Refused, copy_with_notes, selected
from tests.support.documented_commands import values_blocks

CONFIG_MAP = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "mine"}}
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def parent_chart(folder: Path, **dependency: str) -> Path:
    dependencies = [{"name": "raftq", "version": "*", **dependency}]
    chart = {"apiVersion": "v2", "name": "shop", "version": "0.1.0", "dependencies": dependencies}
    shutil.copytree(CHART, folder / "shop" / "charts" / "raftq")
    (folder / "shop" / "Chart.yaml").write_text(yaml.safe_dump(chart))
    return folder / "shop"


def test_disabled_chart_renders_no_objects_tests_or_notes(deployment: Deployment, tmp_path: Path) -> None:
    files = (CHART / "ci" / "everything-values.yaml",)
    chart = deployment.template(chart=copy_with_notes(tmp_path / "chart"), files=files, tests=True, enabled=False)
    assert chart.names() == {("ConfigMap", "notes")}
    assert not chart.notes().strip()


def test_every_template_checks_whether_the_chart_is_enabled() -> None:
    """This also covers the templates that the values in the previous test do not turn on."""
    templates = [path for path in (CHART / "templates").rglob("*.*") if path.suffix != ".tpl"]
    assert {path.read_text().partition("\n")[0] for path in templates} == {'{{- if include "raftq.isEnabled" . -}}'}


@pytest.mark.parametrize("dependency", [{}, {"condition": "raftq.enabled"}], ids=str)
def test_parent_chart_can_disable_the_chart(deployment: Deployment, tmp_path: Path, dependency: dict[str, str]) -> None:
    parent = parent_chart(tmp_path, **dependency)
    assert ("StatefulSet", "shop-raftq") in deployment.template(chart=parent, release="shop").names()
    assert not deployment.template(chart=parent, tests=True, raftq={"enabled": False})


def test_global_values_have_no_effect(deployment: Deployment, tmp_path: Path) -> None:
    parent = parent_chart(tmp_path)
    values = {"global": {"imageRegistry": "registry.example", "imagePullSecrets": ["mine"]}}
    assert deployment.template(chart=parent, **values) == deployment.template(chart=parent)


def test_strings_of_an_extra_object_are_templates(deployment: Deployment) -> None:
    long = " ".join(["word"] * 40)
    data = {
        "{{ .Release.Name }}": "{{ .Values.replicaCount }}",
        "long": f'{{{{ "{long}" }}}}',
        "quotes": """{{ printf "it's: %s" .Release.Namespace }}""",
        "braces": '{{ "{{" }} $labels.pod }}',
    }
    others: dict[str, Any] = {"items": [1, 10_000_000, 0.5, False, None, "", [], {}, "007"]}
    rendered = deployment.template(extraObjects=[CONFIG_MAP | {"data": data} | others]).one("ConfigMap", "mine")
    expected = {"raftq": "3", "long": long, "quotes": "it's: here", "braces": "{{ $labels.pod }}"}
    assert rendered == CONFIG_MAP | {"data": expected} | others


def test_string_may_render_several_objects_or_none(deployment: Deployment) -> None:
    several = "{{ range until 2 }}\n---\napiVersion: v1\nkind: Secret\nmetadata:\n  name: mine-{{ . }}\n{{ end }}"
    chart = deployment.template(extraObjects=["{{ if false }}a: b{{ end }}", several, "# nothing", CONFIG_MAP])
    added = chart.names() - deployment.template().names()
    assert added == {("Secret", "mine-0"), ("Secret", "mine-1"), ("ConfigMap", "mine")}


def documented_values(page: str, name: str) -> Any:
    """Return the page's example that begins with this value, as the values of a parent chart."""
    examples = [yaml.safe_load(block.text) for block in values_blocks() if block.page == page]
    [example] = [each for each in examples if next(iter(each)) == name]
    return {"raftq": example}


def test_documented_claim_has_the_documented_name_and_label(deployment: Deployment, tmp_path: Path) -> None:
    values = documented_values("docs/route-to-leader.md", "extraVolumeClaimTemplates")
    chart = deployment.template(chart=parent_chart(tmp_path), release="shop", **values)
    assert chart.one("StatefulSet", "shop-raftq")["spec"]["volumeClaimTemplates"][1]["metadata"]["name"] == "files"
    assert chart.pod()["metadata"]["labels"]["app.kubernetes.io/instance"] == "shop-raftq"


def test_documented_service_selects_the_leader_of_a_subchart(deployment: Deployment, tmp_path: Path) -> None:
    values = documented_values("docs/install.md", "extraObjects")
    chart = deployment.template(chart=parent_chart(tmp_path), release="shop", **values)
    selector, labels = chart.one("Service", "shop-raftq-web")["spec"]["selector"], chart.pod()["metadata"]["labels"]
    assert [selected(selector, labels | {"role": role}) for role in ("leader", "follower")] == [True, False]


@pytest.mark.parametrize("page", ["docs/install.md", "examples/redis_replicas/README.md"])
@pytest.mark.parametrize("is_subchart", [False, True])
def test_documented_rule_for_separate_nodes_works_with_the_value_of_the_label_that_it_names(
    deployment: Deployment, tmp_path: Path, page: str, is_subchart: bool
) -> None:
    def render(values: Any) -> Any:
        if is_subchart:
            return deployment.template(chart=parent, release="shop", raftq=values).pod()
        return deployment.template(release="shop", fullnameOverride="till", **values).pod()

    parent = parent_chart(tmp_path)
    labels = render({})["metadata"]["labels"]
    [block] = [each for each in values_blocks() if each.page == page and REQUIRED in each.text]
    text, count = re.subn(r"raftq # the value of this label.*", labels["app.kubernetes.io/instance"], block.text)
    assert count == 1
    [rule] = render(yaml.safe_load(text))["spec"]["affinity"]["podAntiAffinity"][REQUIRED]
    assert selected(rule["labelSelector"]["matchLabels"], labels)
    assert not selected(rule["labelSelector"]["matchLabels"], labels | {"app.kubernetes.io/instance": "other"})
    assert "matchLabelKeys" not in rule  # the API server refuses to create such a pod again from a backup


@pytest.mark.parametrize("item", [{"kind": "ConfigMap"}, "apiVersion: v1", "some words", "a: [", "- a"], ids=str)
def test_item_that_is_no_object_is_rejected_by_index(deployment: Deployment, item: Any) -> None:
    with pytest.raises(Refused) as refusal:
        deployment.template(extraObjects=[CONFIG_MAP, item])
    assert "extraObjects[1]" in refusal.value.chart_message


@pytest.mark.parametrize(("name", "value"), [("enabled", "false"), ("extraObjects", [1]), ("extraObjects", "a: b")])
def test_values_of_the_wrong_type_are_rejected_by_name(deployment: Deployment, name: str, value: Any) -> None:
    with pytest.raises(Refused, match=name):
        deployment.template(**{name: value})


@pytest.mark.parametrize("helm", ["helm", "helm3"], indirect=True)
@pytest.mark.parametrize(("tls", "protocol"), [({}, "tcp"), ({"enabled": False}, "http"), ({"only": True}, "https")])
def test_subchart_has_the_same_defaults_for_tls(
    deployment: Deployment, tmp_path: Path, tls: dict[str, bool], protocol: str
) -> None:
    chart = deployment.template(chart=parent_chart(tmp_path), release="shop", raftq={"tls": tls})
    assert chart.one("Service", "shop-raftq")["spec"]["ports"][0]["appProtocol"] == protocol
