"""Walks values.schema.json: an empty key means its defaults, and a number in quotes means that number.

Each rendering changes many values at once, so that Helm runs only a few times.
"""

import json
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import yaml

from tests.support.deploy.rendered_chart import CHART, Deployment, Object

SCHEMA = json.loads((CHART / "values.schema.json").read_text())
DEFAULTS = yaml.safe_load((CHART / "values.yaml").read_text())
PROBES = ("startupProbe", "livenessProbe", "readinessProbe")
REMOVED_IF_EMPTY = {*PROBES, "resources", "podSecurityContext", "securityContext", "topologySpreadConstraints"}
PASSED_THROUGH = {"extraPorts", "extraVolumeClaimTemplates", "issuerRef", "resources"}
"""The Kubernetes objects of which the schema describes numbers or keys."""


def own_parts(rules: Object) -> dict[str, Object]:
    return {key: part for key, part in rules.get("properties", {}).items() if key not in PASSED_THROUGH}


def emptied(rules: Object, depth: int) -> Object:
    """Return values in which every key at this depth is empty."""
    if depth == 1:
        return dict.fromkeys(key for key in rules.get("properties", ()) if key not in REMOVED_IF_EMPTY)
    sections = {key: emptied(part, depth - 1) for key, part in own_parts(rules).items() if key not in REMOVED_IF_EMPTY}
    return {key: section for key, section in sections.items() if section}


@pytest.mark.parametrize("helm", ["helm", "helm3"], indirect=True)
def test_empty_keys_mean_their_defaults(deployment: Deployment) -> None:
    for depth in (1, 2, 3):
        assert deployment.template(**emptied(SCHEMA, depth)) == deployment.template()
    assert not emptied(SCHEMA, 4)


def test_empty_keys_remove_the_fields_that_the_chart_passes_to_the_pods(deployment: Deployment) -> None:
    chart = deployment.template(**dict.fromkeys(sorted(REMOVED_IF_EMPTY)))
    assert REMOVED_IF_EMPTY.isdisjoint([*chart.agent(), *chart.pod()["spec"]])


def test_templates_repeat_the_defaults_of_the_values_file() -> None:
    def part_of(defaults: Any, repeated: Any) -> Any:
        if not isinstance(repeated, dict):
            return defaults
        return {key: part_of(defaults[key], value) for key, value in repeated.items()}

    template = (CHART / "templates" / "context" / "_defaults.tpl").read_text()
    repeated = yaml.safe_load(template.partition('define "raftq.laterValues" -}}')[2].partition("{{")[0])
    assert repeated == part_of(DEFAULTS, repeated)


def is_number(rules: Object) -> bool:
    return any(kind in rules.get("type", ()) for kind in ("integer", "number")) or 1 in rules.get("enum", ())


def with_numbers(rules: Object, choose: Callable[[str], object], path: str = "") -> Any:
    """Return values in which every number has what `choose` returns for its path."""
    if is_number(rules):
        return choose(path)
    if "items" in rules:
        item = with_numbers(rules["items"], choose, path)
        return [item] if item else None
    parts = {"0": rules["additionalProperties"]} if rules.get("additionalProperties") else own_parts(rules)
    found = {key: with_numbers(part, choose, f"{path}.{key}".lstrip(".")) for key, part in parts.items()}
    return {key: value for key, value in found.items() if value}


NUMBERS = {
    "leaderPriority.0": -1_000_000,
    "leaderPorts": 8080,
    "persistence.size": 1 << 30,
    "proxy.ports.port": 9001,
    "proxy.ports.targetPort": 9000,
    "terminationGracePeriodSeconds": 90,
    **{f"{probe}.successThreshold": 1 for probe in PROBES},
}
"""The values that need another number than 5."""


@pytest.mark.parametrize("helm", ["helm", "helm3"], indirect=True)
def test_quoted_numbers_mean_those_numbers(deployment: Deployment) -> None:
    def values(kind: Callable[[int], object]) -> Object:
        given: Object = with_numbers(SCHEMA, lambda path: kind(NUMBERS.get(path, 5)))
        given["proxy"]["ports"][0]["name"] = "web"
        given["networkPolicy"] |= {"enabled": True}
        given["networkPolicy"]["egress"] |= {"enabled": True}
        return given | {"applicationHealthCheck": "localhost:8080", "podLabels": {"text": "5"}}

    quoted = deployment.template(**values(str))
    assert quoted == deployment.template(**values(int))
    assert quoted.one("StatefulSet")["spec"]["replicas"] == 5
    assert quoted.pod()["metadata"]["labels"]["text"] == "5"


def ranges(rules: Object) -> Iterator[Object]:
    if "minimum" in rules:
        yield rules
    for part in filter(None, [*own_parts(rules).values(), rules.get("items"), rules.get("additionalProperties")]):
        yield from ranges(part)


def test_quoted_numbers_have_the_same_range() -> None:
    """JSON Schema applies `minimum` and `maximum` only to numbers, so a pattern repeats them for strings."""
    steps = [digit * 10**power for digit in range(-9, 10) for power in range(7)]
    for rules in ranges(SCHEMA):
        lowest, highest = rules["minimum"], rules.get("maximum", 999_999_999)
        for number in {edge + step for edge in (lowest, 0, highest) for step in steps}:
            assert bool(re.search(rules["pattern"], str(number))) == (lowest <= number <= highest), (number, rules)
        assert not any(re.search(rules["pattern"], text) for text in ("", "010", "1.5", "3s"))
