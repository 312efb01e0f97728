"""Evaluates the label selectors and node selectors of Kubernetes."""

from collections.abc import Mapping
from typing import Any


def requirements_of(selector: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the conditions of a label selector, all in the form of `matchExpressions`."""
    labels = selector.get("matchLabels") or {}
    equal = [{"key": key, "operator": "In", "values": [value]} for key, value in labels.items()]
    return [*equal, *(selector.get("matchExpressions") or ())]


def selects(selector: Mapping[str, Any], labels: Mapping[str, str]) -> bool:
    """Return whether a Kubernetes label selector matches these labels. An empty selector matches everything."""
    return all(holds(each, labels) for each in requirements_of(selector))


def holds(requirement: Mapping[str, Any], labels: Mapping[str, str]) -> bool:
    """Return whether these labels satisfy one condition of a label selector or of a node selector."""
    value = labels.get(requirement["key"])
    values = requirement.get("values") or ()
    match requirement["operator"]:
        case "In":
            return value in values
        case "NotIn":
            return value not in values
        case "Exists":
            return value is not None
        case "DoesNotExist":
            return value is None
        case operator:
            try:
                difference = int(value or "") - int(next(iter(values), ""))
            except ValueError:
                return False
            return difference > 0 if operator == "Gt" else difference < 0
