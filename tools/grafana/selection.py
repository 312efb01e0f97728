"""Restricts the dashboards' queries to the current samples of the chosen Helm releases.

Queries are written with bare metric names. `select` applies two rules to every metric, so that they cannot be
forgotten. The chart's render/_alerts.tpl applies the same rules to the alerts, with a longer age.

1. The label `raftq_cluster` names the Helm release of a series. Only if that label is missing, `cluster` does. Users'
   scrape configurations may set only `cluster`, and some monitoring systems overwrite it.
2. A sample is ignored if it is older than 90 seconds, or if a replacement of its pod has superseded it. Prometheus
   would return such a sample for 5 minutes if it was down when the series ended.

The rules make a selector five times as long, and servers limit the length of a query. A query therefore applies them
once to each agent, and reads the agent's other metrics with `joined`.
"""

import re
from typing import Final, NamedTuple

from raftq_k8s.agent.features import METRICS
from raftq_k8s.proxy.metrics import render_metrics

RULES_INSTALLED: Final = "raftq:alerts:installed"
"""The series that the chart's PrometheusRule records."""
RELEASE: Final = "raftq_release"
"""The label to which `with_release` copies the name of the Helm release. No stored series has this label."""


class Scope(NamedTuple):
    """The Helm releases that a query covers."""

    namespaces: str
    """Label matcher for the namespaces."""
    release: str | None = None
    """Name of the only Helm release, or `None` for all of them."""


_OF_RULES: Final = frozenset({"ALERTS", RULES_INSTALLED})
_OF_PROXIES: Final = frozenset(re.findall(r"# TYPE (\w+)", render_metrics(()))) | {"up"}
"""The dashboards read Prometheus' own metric `up` only for the proxies."""
_SERIES: Final = _OF_RULES.union(_OF_PROXIES, *(metric.series for metric in METRICS.values()))
_MAX_AGE_S: Final = 90
_ANY_RELEASE: Final = "<any release>"
_ANY_AGE: Final = "<any age>"
_TERM: Final = re.compile(
    rf"""
    (?: (?P<function> timestamp | rate | increase | \w+_over_time ) \( )?
    \b (?! (?:raftq_cluster|{RELEASE})\b ) (?P<name> raftq[_:][\w:]+ | process_\w+ | ALERTS | up ) \b
    (?P<exemptions> (?: <[\w\ ]+> )* )
    (?: \{{ (?P<matchers> [^}}]* ) \}} )?
    (?(function) (?P<period> (?: \[ [^]]+ \] (?: \ offset\ [^)]+ )? )? ) \) )
    """,
    re.VERBOSE,
)
"""A selector, together with the function that reads its raw samples."""


def any_release(query: str) -> str:
    """Exempt the metrics of `query` from rule 1, so that it covers all Helm releases in the namespace."""
    return _exempt(query, _ANY_RELEASE)


def any_age(query: str) -> str:
    """Exempt the metrics of `query` from rule 2, which is expensive in a long subquery."""
    return _exempt(query, _ANY_AGE)


def joined(query: str) -> str:
    """Exempt the metrics of `query` from both rules. The caller must match its result with series that obey them."""
    return any_release(any_age(query))


def _exempt(query: str, exemption: str) -> str:
    return _TERM.sub(lambda found: found[0].replace(found["name"], found["name"] + exemption, 1), query)


def with_release(query: str) -> str:
    """Add the label `RELEASE` to the result of `query`."""
    for source in ("cluster", "raftq_cluster"):
        query = f'label_replace({query}, "{RELEASE}", "$1", "{source}", "(.+)")'
    return query


def select(query: str, scope: Scope, *, is_range: bool = False) -> str:
    """Apply the module's rules to each metric of a query. Raises `ValueError` for a metric that nothing exports.

    A range query about all Helm releases checks only the age of samples, because `timestamp` is too slow for it.
    """

    def selected(found: re.Match[str]) -> str:
        name, function, period = found["name"], found["function"], found["period"] or ""
        if name not in _SERIES:
            raise ValueError(f"{name} is not in raftq_k8s.agent.features.METRICS: {query}")

        def selector(release: str = "") -> str:
            return f"{name}{{{','.join(filter(None, (scope.namespaces, release, found['matchers'])))}}}"

        release = None if _ANY_RELEASE in found["exemptions"] else scope.release
        selectors = [selector(each) for each in _release_matchers(name, release)]
        if function:
            return _union([f"{function}({each}{period})" for each in selectors])
        if _ANY_AGE in found["exemptions"] or name in _OF_RULES:
            return _union(selectors)
        if is_range and not scope.release:
            return f"({selector()} and last_over_time({selector()}[{_MAX_AGE_S}s]))"
        times = " or ".join(f"timestamp({each})" for each in selectors)
        return f"({selector()} and topk without (instance, raftq_cluster) (1, {times}) > time() - {_MAX_AGE_S})"

    return _TERM.sub(selected, query)


def _release_matchers(metric: str, release: str | None) -> list[str]:
    """Return the alternative label matchers that select the series of a Helm release."""
    if release is None:
        return [""]
    if metric in _OF_PROXIES:
        return [f'proxy_cluster="{release}"']
    # The rules set `raftq_cluster` even if the scrape configuration does not.
    unlabelled = "" if metric in _OF_RULES else ',raftq_cluster=""'
    return [f'raftq_cluster="{release}"', f'cluster="{release}"{unlabelled}']


def _union(queries: list[str]) -> str:
    return queries[0] if len(queries) == 1 else f"({' or '.join(queries)})"
