"""The chart's objects and the plain manifests, parsed: what the tests look at. conftest.py has helm render them."""

import pickle
import re
import shutil
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from tests.support.paths import REPOSITORY

CHART = REPOSITORY / "deploy" / "helm" / "raftq"
MANIFESTS = REPOSITORY / "deploy" / "manifests"

FAST_HELM = {
    "GOGC": "off",  # Helm exits too soon to need a garbage collector
    "GOMAXPROCS": "1",
    # At each start, Helm parses a translation of kubectl's help, which it never prints. The French one is nearly empty.
    "LC_ALL": "fr_FR.UTF-8",
}
"""Environment variables with which `helm template` prints the same in less processor time."""

Object = dict[str, Any]


class _AsKubernetes(yaml.CSafeLoader):
    """Takes 1e3 for a number too, as Kubernetes' own reader does. Rejects duplicate keys, as Kustomize does."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        mapping = super().construct_mapping(node, deep)
        assert len(mapping) == len(node.value), f"duplicate key among {[key.value for key, _ in node.value]}"
        return mapping


_AsKubernetes.add_implicit_resolver(
    "tag:yaml.org,2002:float", re.compile(r"[-+]?[0-9]+[eE][-+]?[0-9]+$"), "-+0123456789"
)


class Refused(Exception):
    """Helm rendered nothing; the message is what it said."""

    @property
    def chart_message(self) -> str:
        """The text that the chart passed to `fail`, without Helm's words and the place in the template."""
        found = re.search(r"execution error at \(.*?\): (.*)", str(self))
        assert found, f"Helm failed for another reason: {self}"
        return found[1]


class Objects(tuple[Object, ...]):
    def one(self, kind: str, name: str | None = None) -> Object:
        found = [each for each in self if each["kind"] == kind and name in (None, each["metadata"]["name"])]
        assert len(found) == 1, f"{len(found)} of kind {kind}, name {name}"
        return found[0]

    def pod(self) -> Object:
        template: Object = self.one("StatefulSet")["spec"]["template"]
        return template

    def agent(self) -> Object:
        return next(each for each in self.pod()["spec"]["containers"] if each["name"] == "agent")

    def notes(self) -> str:
        """Text of NOTES.txt, if the chart is from `copy_with_notes`."""
        text: str = self.one("ConfigMap", "notes")["data"]["text"]
        return text

    def names(self) -> set[tuple[str, str]]:
        return {(each["kind"], each["metadata"]["name"]) for each in self}


class Deployment(NamedTuple):
    template: Callable[..., Objects]
    """Renders with the values given as keywords.

    Beside them `release`, `namespace`, `files` of values, `tests`: its pod too, another `chart`, a version of
    `kubernetes`, and a `cluster` whose objects the chart looks up.
    """
    render_manifests: Callable[[], Objects]
    customize: Callable[[Path], Objects]
    """What kustomize makes of an overlay."""
    lint: Callable[[Path], None]


def copy_with_notes(copy: Path) -> Path:
    """Copy of the chart whose ConfigMap `notes` has the text of NOTES.txt, which `helm template` does not print."""
    shutil.copytree(CHART, copy)
    notes = '{text: {{ include (print $.Template.BasePath "/NOTES.txt") . | toJson }}}'
    config_map = f"apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: notes}}\ndata: {notes}\n"
    (copy / "templates" / "notes.yaml").write_text(config_map)
    return copy


def template_code(template: Path) -> str:
    """Return the text of a template without its comments."""
    return re.sub(r"/\*.*?\*/", "", template.read_text(), flags=re.DOTALL)


def environment(container: Object) -> dict[str, Any]:
    return {each["name"]: each.get("value", each.get("valueFrom")) for each in container["env"]}


def selected(selector: dict[str, str], labels: dict[str, str]) -> bool:
    return selector.items() <= labels.items()


def allowed(policy: dict[str, Any], port: int, labels: dict[str, str]) -> bool:
    """Whether a pod of the same namespace with these labels reaches a TCP port."""
    return any(
        any(
            each.get("protocol", "TCP") == "TCP" and each["port"] <= port <= each.get("endPort", each["port"])
            for each in rule["ports"]
        )
        and all(selected(peer["podSelector"]["matchLabels"], labels) for peer in rule.get("from", []))
        for rule in policy["spec"]["ingress"]
    )


def parse(text: str) -> Objects:
    """Return new objects for a YAML stream. Most documents recur in many renderings, and are parsed only once."""
    documents = re.split(r"(?m)^(?=---$)", text)
    return Objects(each for document in documents for each in pickle.loads(_pickled_objects(document)))


@cache
def _pickled_objects(text: str) -> bytes:
    return pickle.dumps([each for each in yaml.load_all(text, _AsKubernetes) if each])
