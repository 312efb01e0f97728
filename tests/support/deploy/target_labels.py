"""Gives recorded series the labels that they have in different monitoring systems, and during an upgrade."""

import re
from collections.abc import Mapping

from tests.support.deploy.promtool import RELEASE_LABELS, with_labels

CHART_LABELS = f'{RELEASE_LABELS},raftq_cluster="raftq"'
OVERWRITTEN = 'namespace="raftq",cluster="production",raftq_cluster="raftq"'
"""The labels in Thanos or Google's managed Prometheus, where `cluster` is the Kubernetes cluster."""
RENAMED = 'namespace="raftq",cluster="production",exported_cluster="raftq"'
"""The labels in VictoriaMetrics, if the scrape configuration does not set `raftq_cluster`."""


def of_neighbour(series: Mapping[str, str], labels: str) -> dict[str, str]:
    """Turn `series` into those of the Helm release `other`, which is in the same namespace."""
    return {
        name.replace('cluster="raftq"', 'cluster="other"').replace('pod="', 'pod="other-'): values
        for name, values in with_labels(series, labels).items()
    }


def relabelled(series: Mapping[str, str], scrape: int) -> dict[str, str]:
    """Let the agents' series gain the label `raftq_cluster` at the scrape with the number `scrape`.

    Prometheus marks the series of a removed target as stale only after two more intervals, so both series overlap.
    """
    before, after = {}, {}
    for name, notation in series.items():
        values = expanded(notation)
        if "proxy_cluster=" in name or len(values) <= scrape:
            before[name] = notation
        else:
            before[name] = " ".join([*values[:scrape], "_", "_", "stale"])
            after[name] = " ".join(["_"] * scrape + values[scrape:])
    return with_labels(before) | with_labels(after, CHART_LABELS)


def expanded(notation: str) -> list[str]:
    """Return one word for each scrape. In promtool's notation, `_x2` is two gaps, but `1x2` is three values."""
    values = []
    for word in notation.split():
        if not (found := re.fullmatch(r"(_|[\d.]+)([+-][\d.]+)?x(\d+)", word)):
            values.append(word)
        elif found[1] == "_":
            values += ["_"] * int(found[3])
        else:
            values += [str(float(found[1]) + step * float(found[2] or 0)) for step in range(int(found[3]) + 1)]
    return values
