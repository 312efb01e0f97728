"""Tests of when each alert fires and when it stays quiet. promtool evaluates the rules on synthetic series."""

import re
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml

from raftq_k8s.node.status import TransferCause
from raftq_k8s.status.change_reasons import CHANGE_REASONS
from tests.support import processes
from tests.support.deploy.prometheus_server import ALERTS, recording_rules, rule_groups
from tests.support.deploy.promtool import RELEASE_LABELS, check_query, check_situations, promtool, with_labels
from tests.support.deploy.target_labels import CHART_LABELS, OVERWRITTEN, RENAMED, of_neighbour, relabelled
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HISTORY, PROMETHEUS
from tests.support.releases.released_main import RELEASE

pytestmark = PROMETHEUS.mark

RULES = {rule["alert"]: rule for rule in rule_groups()[0]["rules"]}


class Case(NamedTuple):
    alert: str
    fires: bool
    when: str
    at: str
    """Time at which the alert fires, or until which it must not have fired."""
    series: dict[str, str]
    """Values of each series at intervals of 15 s, in promtool's notation: `0x3 5+1x2` means 0 0 0 0 5 6 7."""

    def __str__(self) -> str:
        return f"{self.alert} {'fires' if self.fires else 'is quiet'} {self.when}"


def fires(alert: str, when: str, at: str, series: dict[str, str]) -> Case:
    return Case(alert, True, when, at, series)


def quiet(alert: str, when: str, at: str, series: dict[str, str]) -> Case:
    return Case(alert, False, when, at, series)


def pod(name: str, *, leads: str, ready: str, new: bool = False, **others: str) -> dict[str, str]:
    """Return the series of an agent that reaches the Kubernetes API and sees one labelled pod.

    The given values begin at 5m. If `new` is true, the cluster is installed at that time. By default, the number of
    leader endpoints equals this pod's readiness. `others` adds or replaces series, keyed by metric name.
    """
    series = {
        "raftq_is_leader": leads,
        "raftq_leaderless_seconds": "0x80",
        "raftq_pod_ready": ready,
        "raftq_leader_endpoints": ready,
        "raftq_labelled_leaders": "1x80",
        "raftq_api_last_success_timestamp_seconds": "300+15x80",
    }
    series = {metric: f"_x20 {values}" for metric, values in (series | others).items()}
    series["raftq_term"] = "_x20 1x80" if new else "1x100"
    return {f'{metric}{{pod="{name}"}}': values for metric, values in series.items()}


def follower(name: str, *, ready: str = "1x80", endpoints: str = "1x80", **others: str) -> dict[str, str]:
    return pod(name, leads="0x80", ready=ready, raftq_leader_endpoints=endpoints, **others)


NO_API = {"raftq_api_last_success_timestamp_seconds": "240x80"}
HEALTHY_LEADER = pod("0", leads="1x80", ready="1x80")
LEADERS_WITHOUT_API = {
    "reports nothing": pod("0", leads="1x80", ready="_x80", **NO_API),
    "exports old values": pod("0", leads="1x80", ready="1x80", **NO_API),
    "cannot label its pod": pod("0", leads="1x80", ready="_x80", raftq_labelled_leaders="0x80", **NO_API),
    "is not scraped": {},
}
ONE_UNREADY_STANDBY = HEALTHY_LEADER | follower("1", ready="0x80")
UNFIT_STANDBYS = {
    "is unready too": follower("2", ready="0x80"),
    "fails its health check": follower("2", raftq_application_healthy="0x80"),
    "exports old values": follower("2", **NO_API),
    "is down": {},
}
ROUTING_ALERTS = ("RaftqLeaderPodNotReady", "RaftqNoLeaderEndpoint")
UNREADY_LEADER = pod("0", leads="1x80", ready="1x3 0x76") | pod("1", leads="0x80", ready="1x80")
UNREADY_IN_TURN = pod("0", leads="1x3 0x3 1x7 0x15 1x48", ready="1 0x2 1x3 1 0x6 1x15 1x1 0x46") | pod(
    "1", leads="0x3 1x3 0x7 1x15 0x48", ready="1x3 1 0x2 1x7 1x1 0x13 1x48"
)
"""Each new leader is Ready for one or two scrapes, and the handovers back off."""
UNREADY_AFTER_ROLLOUT = {'raftq_term{pod="replaced"}': "1x18 stale"} | pod("0", leads="1x80", ready="0x80", new=True)
NEVER_READY = pod("0", leads="1x80", ready="0x80", new=True)
FAILING_HEALTH_CHECK = pod("0", leads="1x80", ready="1x80", raftq_application_healthy="1x3 0x76")
LABEL_ON_UNREADY_FOLLOWER = pod("0", leads="1x80", ready="1x80", raftq_leader_endpoints="0x80")
HARMLESS = {
    "during an install whose application needs four minutes": pod("0", leads="1x80", ready="0x16 1x63", new=True),
    "during a handover from an unready pod": pod(
        "0", leads="1x4 0x75", ready="1x3 0x76", raftq_leader_endpoints="1x3 0 0 1x74"
    )
    | pod("1", leads="0x4 1x75", ready="1x80", raftq_leader_endpoints="1x3 0 0 1x74"),
    "during a rollout in which each failover is scraped": pod(
        "0", leads="1x3 0x3 1x72", ready="1x2 0x3 1x73", raftq_leader_endpoints="1x2 0 0 1 1 0 0 1x71"
    )
    | pod("1", leads="0x3 1x3 0x72", ready="1x6 0x8 1x64", raftq_leader_endpoints="1x2 0 0 1 1 0 0 1x71"),
    "while only a follower is unready": pod("0", leads="1x80", ready="1x80")
    | pod("1", leads="0x80", ready="0x80", raftq_application_healthy="0x80", raftq_leader_endpoints="1x80"),
    "while only one follower's watch lags": HEALTHY_LEADER | follower("1", endpoints="0x80") | follower("2"),
    "while a follower without the API exports old values": HEALTHY_LEADER | follower("1", endpoints="0x80", **NO_API),
    "while the leader has lost the API but is still Ready": LEADERS_WITHOUT_API["reports nothing"] | follower("1"),
    "while the last known values are outdated": pod(
        "0", leads="1x80", ready="0x80", raftq_api_last_success_timestamp_seconds="0x80"
    ),
    "while RaftqNoLeader pages": pod("0", leads="0x80", ready="0x80", raftq_leaderless_seconds="15+15x80"),
}
ROUTE = "raftq_direct_route_endpoints"
EMPTY_ROUTE = {f'{ROUTE}{{pod="0"}}': "_x20 0x80"}
ONE_PAGE = {
    "RaftqDirectRouteEmpty": HEALTHY_LEADER | EMPTY_ROUTE,
    "RaftqLabelledLeadersNotOne": pod("0", leads="1x80", ready="1x80", raftq_labelled_leaders="0x80") | EMPTY_ROUTE,
    "RaftqNoLeaderEndpoint": pod("0", leads="1x80", ready="0x80") | EMPTY_ROUTE,
    "RaftqNoLeader": pod(
        "0", leads="1x3 0x76", ready="1x80", raftq_leaderless_seconds="0x3 15+15x76", **{ROUTE: "0x3 stale"}
    ),
}
"""Outages in which the leader has seen an empty direct route, keyed by the only alert that should page."""
DROPPING = "RaftqProxyDroppingClients"


def document(sizes: str, pod: str = "0") -> dict[str, str]:
    return {f'raftq_document_bytes{{pod="{pod}"}}': sizes, f'raftq_document_limit_bytes{{pod="{pod}"}}': "1000x40"}


def dropped(values: str, reason: str = "limit", pod: str = "0", release: str = "raftq") -> dict[str, str]:
    return {f'raftq_proxy_failures_total{{proxy_cluster="{release}",pod="{pod}",port="80",reason="{reason}"}}': values}


FLAPPING = "RaftqFrequentLeaderChanges"


def changes(*reasons: str, start: int = 4, every: int = 4) -> dict[str, str]:
    """Return the series of a cluster whose leader changes every `every` scrapes, from the scrape `start` on.

    A follower counts the changes. Like a real agent, it reports only the last 3, and does not know the cause of a
    handover. The previous leader reports that cause one scrape later.
    """
    scrapes_at = [start + every * number for number in range(len(reasons))]
    counts = (1 + sum(at <= now for at in scrapes_at) for now in range(160))
    series = {'raftq_leader_changes_total{pod="0"}': " ".join(map(str, counts))}
    for term, (at, reason) in enumerate(zip(scrapes_at, reasons, strict=True)):
        until = scrapes_at[term + 3] if term + 3 < len(reasons) else 160
        is_handover = reason in set(TransferCause)
        reports = {("0", "transfer"): at, ("1", reason): at + 1} if is_handover else {("0", reason): at}
        for (name, reported), first in reports.items():
            key = f'raftq_leader_change_timestamp_seconds{{pod="{name}",term="{term}",reason="{reported}"}}'
            series[key] = " ".join(["_"] * first + [str(15 * at)] * (until - first) + ["stale"])
    return series


THREE_ROLLOUTS = changes(*["shutdown"] * 6, start=70) | {
    'raftq_leader_change_timestamp_seconds{pod="2",term="1",reason="first"}': "_x76 1140x80",
    'raftq_leader_change_timestamp_seconds{pod="2",term="earlier",reason="silent"}': "0x76 stale",
}
"""Each rollout changes the leader twice. A replaced agent knows no reason, and the last fault is 17 minutes old."""


def member(name: str, instance: str, *, start: int = 0, scrapes: int = 40, **others: str) -> dict[str, str]:
    """Return the series of a healthy follower. They end without a staleness marker, as when Prometheus is down."""
    series = {
        "raftq_term{": "1",
        "raftq_is_leader{": "0",
        "raftq_leaderless_seconds{": "0",
        "raftq_pod_ready{": "1",
        "raftq_api_last_success_timestamp_seconds{": f"{15 * start}+15",
        'raftq_members{kind="voter",': "3",
        'raftq_members{kind="connected",': others.pop("connected", "2"),
    } | {f"{metric}{{": values for metric, values in others.items()}
    gap = "_ " * start
    return {f'{key}pod="{name}",instance="{instance}"}}': f"{gap}{each}x{scrapes - 1}" for key, each in series.items()}


def old_pod(**others: str) -> dict[str, str]:
    """Return the series of a pod whose last scrape is at 15s."""
    return member("0", "old", scrapes=2, **others)


def cut_off(name: str, start: int) -> dict[str, str]:
    return member(name, "new", start=start, connected="0", raftq_leaderless_seconds="15+15")


FAULTS = {
    "RaftqVolumeFull": {"raftq_volume_full": "1"},
    "RaftqLabelPending": {"raftq_label_pending": "1"},
    "RaftqKubernetesApiUnreachable": {"raftq_api_last_success_timestamp_seconds": "0"},
    "RaftqLabelledLeadersNotOne": {"raftq_is_leader": "1", "raftq_labelled_leaders": "0"},
}
CURED = {"raftq_volume_full": "0", "raftq_label_pending": "0"}
AFTER_A_RESTART_OF_PROMETHEUS = [
    fires("RaftqNoLeader", "although a replaced pod knew a leader", "1m15s", old_pod() | cut_off("0", 3)),
    fires("RaftqQuorumLost", "although a replaced pod knew a leader", "1m45s", old_pod() | cut_off("0", 3)),
    fires("RaftqNoLeader", "although a vanished pod knew a leader", "3m15s", old_pod() | cut_off("1", 3)),
    fires("RaftqQuorumLost", "although a vanished pod knew a leader", "3m45s", old_pod() | cut_off("1", 3)),
    fires("RaftqNoLeader", "when no replaced pod answers", "3m15s", old_pod() | {'up{pod="0"}': "_x3 0x20"}),
    quiet(
        "RaftqNoLeader",
        "while only the scraper is down",
        "8m",
        {'raftq_leaderless_seconds{pod="0"}': "0x3 _x16 0x20", 'up{pod="0"}': "1x3 _x16 1x20"},
    ),
    fires(
        *("RaftqMemberDown", "with a scrape every two minutes", "11m"),
        {
            f'raftq_members{{pod="0",kind="{kind}"}}': f"{value} _x7 " * 7
            for kind, value in (("connected", 1), ("voter", 3))
        },
    ),
    quiet(
        *("RaftqNoLeader", "for one isolated member if the targets lack the label pod", "5m"),
        {f'raftq_leaderless_seconds{{instance="{n}"}}': "0x20" if n == 1 else "99x20" for n in range(3)},
    ),
    fires(
        *("RaftqNoReadyStandby", "although a replaced pod was Ready", "10m45s"),
        old_pod() | member("0", "new", start=3, scrapes=60, raftq_pod_ready="0"),
    ),
    fires(
        *("RaftqMetricsAbsent", "although a replaced pod has left a second series", "10m45s"),
        old_pod(connected="1") | member("0", "new", start=3, scrapes=60, connected="1"),
    ),
    *(
        fires(
            alert,
            "although a vanished leader saw no problem",
            at,
            old_pod(**{metric: "1"}) | {f"{metric}{{}}": "_x3 0x60"},
        )
        for alert, metric, at in (
            ("RaftqDirectRouteEmpty", ROUTE, "4m45s"),
            ("RaftqProgramNotRunning", "raftq_election_held", "4m45s"),
            ("RaftqProgramNoSpare", "raftq_election_waiting", "12m45s"),
            ("RaftqLeaderServiceNoLeader", "raftq_leader_service_led", "3m45s"),
            ("RaftqLeaderServiceNoSpare", "raftq_leader_service_spares", "12m45s"),
        )
    ),
    *(
        quiet(
            alert,
            "for a replaced pod",
            "6m",
            member("0", "old", scrapes=1, **fault) | member("0", "new", start=1, **CURED),
        )
        for alert, fault in FAULTS.items()
    ),
    quiet("RaftqKubernetesApiUnreachable", "for a vanished pod", "6m", old_pod()),
    quiet(
        *("RaftqLeaderPodNotReady", "for an unhealthy leader that was replaced", "12m"),
        member("0", "old", scrapes=24, raftq_is_leader="1")
        | {'raftq_application_healthy{pod="0",instance="old"}': "1x22 0"}
        | member("0", "new", start=25, raftq_is_leader="1"),
    ),
    quiet(
        *("RaftqVolumeFillingUp", "for a replaced pod", "20m"),
        {
            'raftq_volume_bytes{pod="0",instance="old",kind="free"}': "900000000 800000000",
            'raftq_volume_bytes{pod="0",instance="new",kind="free"}': "_x3 800000000x80",
        },
    ),
    quiet(DROPPING, "for a replaced pod", "20m", dropped("0 500", pod="old") | dropped("_x3 0x77")),
]

CASES = [
    *(
        fires(DROPPING, f"for the reason {reason}", "5m", dropped("0+100x20", reason))
        for reason in ("limit", "no-ports", "unreachable", "no-leader", "memory")
    ),
    fires(DROPPING, "for one client in three minutes", "16m", dropped(" ".join(f"{n}x11" for n in range(6)))),
    fires(DROPPING, "with one scrape a minute", "5m", dropped(" ".join(f"{n} _x3" for n in range(6)))),
    fires(DROPPING, "although the proxy keeps restarting", "5m", dropped("0x3 9x3 7x3 5x3 3x3 1x3")),
    fires(
        *(DROPPING, "when each drop is the first value of a new series", "5m"),
        {name: values for n in range(1, 6) for name, values in dropped(f"_x{4 * n} 1x20", pod=str(n)).items()},
    ),
    quiet(DROPPING, "after a failover that drops many clients", "20m", dropped("0x7 900+900x3 3600x70", "no-leader")),
    quiet(DROPPING, "after two failovers", "20m", dropped("0x7 1 2x19 3 4x50", "unreachable")),
    quiet(DROPPING, "when a new series has an old count", "20m", dropped("_x8 500x72")),
    quiet(DROPPING, "when scrapes fail now and then", "20m", dropped(" ".join(["500x3 stale _x3"] * 10))),
    quiet(DROPPING, "when new proxies drop nothing", "20m", dropped("0x80") | dropped("_x8 0x72", pod="1")),
    quiet(DROPPING, "for the proxy of another Helm release", "20m", dropped("0+100x80", release="other")),
    fires("RaftqDirectRouteEmpty", "when the leader cannot repair the route", "7m", ONE_PAGE["RaftqDirectRouteEmpty"]),
    fires(
        *("RaftqDirectRouteEmpty", "although the leader changes meanwhile", "2m"),
        {f'{ROUTE}{{pod="0"}}': "0x3 stale", f'{ROUTE}{{pod="1"}}': "_x6 0x20"},
    ),
    fires(
        *("RaftqDirectRouteEmpty", "when the alerts for the label are excluded", "7m"),
        ONE_PAGE["RaftqLabelledLeadersNotOne"],
    ),
    quiet("RaftqDirectRouteEmpty", "when the leader repairs the route", "10m", {f'{ROUTE}{{pod="0"}}': "1 0 0 1x40"}),
    quiet(
        *("RaftqDirectRouteEmpty", "once the next leader has written its address", "10m"),
        {f'{ROUTE}{{pod="0"}}': "0x5 stale", f'{ROUTE}{{pod="1"}}': "_x6 1x40"},
    ),
    quiet("RaftqDirectRouteEmpty", "without a direct route", "20m", HEALTHY_LEADER),
    *(fires(alert, "when the leader's pod stays unready", "7m15s", UNREADY_LEADER) for alert in ROUTING_ALERTS),
    *(fires(alert, "when leadership moves between unready pods", "7m", UNREADY_IN_TURN) for alert in ROUTING_ALERTS),
    *(fires(alert, "when an install never becomes ready", "11m15s", NEVER_READY) for alert in ROUTING_ALERTS),
    *(quiet(alert, when, "20m", series) for alert in ROUTING_ALERTS for when, series in HARMLESS.items()),
    fires("RaftqLeaderPodNotReady", "when the leader fails its health check", "7m15s", FAILING_HEALTH_CHECK),
    quiet("RaftqNoLeaderEndpoint", "while only the health check fails", "20m", FAILING_HEALTH_CHECK),
    fires("RaftqNoLeaderEndpoint", "when the label stays on an unready follower", "7m", LABEL_ON_UNREADY_FOLLOWER),
    quiet("RaftqLeaderPodNotReady", "while the label stays on an unready follower", "20m", LABEL_ON_UNREADY_FOLLOWER),
    *(fires(alert, "when all pods have just been replaced", "7m", UNREADY_AFTER_ROLLOUT) for alert in ROUTING_ALERTS),
    quiet(
        *("RaftqNoLeaderEndpoint", "while RaftqLabelledLeadersNotOne pages", "20m"),
        pod("0", leads="1x80", ready="1x80", raftq_leader_endpoints="0x80", raftq_labelled_leaders="0x80")
        | follower("1", endpoints="0x80"),
    ),
    *(
        fires(
            *("RaftqNoLeaderEndpoint", f"when the followers see none, and a leader without the API {does}", "6m15s"),
            leader | follower("1", endpoints="0x80") | follower("2", endpoints="0x80"),
        )
        for does, leader in LEADERS_WITHOUT_API.items()
    ),
    *(
        fires("RaftqNoReadyStandby", f"when one is unready and the other {does}", "15m", ONE_UNREADY_STANDBY | other)
        for does, other in UNFIT_STANDBYS.items()
    ),
    quiet("RaftqNoReadyStandby", "while one standby is Ready", "20m", ONE_UNREADY_STANDBY | follower("2")),
    quiet("RaftqNoReadyStandby", "with a single member", "20m", HEALTHY_LEADER),
    quiet("RaftqNoReadyStandby", "during a slow start", "20m", HEALTHY_LEADER | follower("1", ready="0x36 1x43")),
    quiet(
        *("RaftqNoReadyStandby", "while the readiness is unknown or outdated", "20m"),
        HEALTHY_LEADER | follower("1", ready="_x80", **NO_API) | follower("2", ready="0x80", **NO_API),
    ),
    fires(
        *("RaftqNoLeader", "when no member knows a leader", "2m"),
        {'raftq_leaderless_seconds{pod="0"}': "0 12+15x20", 'raftq_leaderless_seconds{pod="1"}': "0 11+15x20"},
    ),
    fires(
        *("RaftqNoLeader", "when all pods are gone", "2m"),
        {'raftq_leaderless_seconds{pod="0"}': "0x3 stale", 'raftq_leaderless_seconds{pod="1"}': "0x3 stale"},
    ),
    quiet(
        *("RaftqNoLeader", "while a single member is cut off", "5m"),
        {'raftq_leaderless_seconds{pod="0"}': "0x20", 'raftq_leaderless_seconds{pod="1"}': "12+15x20"},
    ),
    quiet(
        *("RaftqNoLeader", "during an election", "45s"),
        {'raftq_leaderless_seconds{pod="0"}': "0 4 12 0", 'raftq_leaderless_seconds{pod="1"}': "0 4 12 0"},
    ),
    fires(
        *("RaftqQuorumLost", "when one of three voters is left", "2m"),
        {
            'raftq_leaderless_seconds{pod="0"}': "0 15+15x20",
            'raftq_members{pod="0",kind="connected"}': "2 0x20",
            'raftq_members{pod="0",kind="voter"}': "3x20",
            'raftq_members{pod="1",kind="connected"}': "2 stale",
        },
    ),
    quiet(
        *("RaftqQuorumLost", "while two of three voters are left", "5m"),
        {
            'raftq_leaderless_seconds{pod="0"}': "0x20",
            'raftq_members{pod="0",kind="connected"}': "1x20",
            'raftq_members{pod="0",kind="voter"}': "3x20",
        },
    ),
    quiet(
        *("RaftqQuorumLost", "while two of three voters are connected and elect", "5m"),
        {
            'raftq_leaderless_seconds{pod="0"}': "0+15x20",
            'raftq_members{pod="0",kind="connected"}': "1x20",
            'raftq_members{pod="0",kind="voter"}': "3x20",
        },
    ),
    quiet(
        *("RaftqQuorumLost", "while all pods restart", "5m"),
        {
            'raftq_leaderless_seconds{pod="0"}': "0 15 30 0x20",
            'raftq_members{pod="0",kind="connected"}': "2 0 0 2x20",
            'raftq_members{pod="0",kind="voter"}': "3x20",
        },
    ),
    quiet(
        *("RaftqQuorumLost", "while a single member is cut off", "5m"),
        {
            'raftq_leaderless_seconds{pod="0"}': "0x20",
            'raftq_leaderless_seconds{pod="1"}': "0+15x20",
            'raftq_members{pod="1",kind="connected"}': "0x20",
            'raftq_members{pod="1",kind="voter"}': "3x20",
        },
    ),
    fires(
        *("RaftqNoFaultTolerance", "although the leader changes meanwhile", "10m"),
        {'raftq_tolerable_failures{pod="0"}': "0x20 stale", 'raftq_tolerable_failures{pod="1"}': "_x23 0x40"},
    ),
    quiet(
        *("RaftqNoFaultTolerance", "after the failed member has returned", "12m"),
        {'raftq_tolerable_failures{pod="0"}': "0x30 1x40"},
    ),
    fires(
        *("RaftqMemberDown", "although the leader changes meanwhile", "10m"),
        {
            'raftq_is_leader{pod="0"}': "1x20 0x40",
            'raftq_is_leader{pod="1"}': "0x20 1x40",
            'raftq_members{pod="0",kind="connected"}': "1x60",
            'raftq_members{pod="1",kind="connected"}': "1x60",
            'raftq_members{pod="1",kind="voter"}': "3x60",
        },
    ),
    quiet(
        *("RaftqMemberDown", "while pods restart one after the other", "12m"),
        {'raftq_members{pod="0",kind="connected"}': "2x5 1x20 2x5 1x20", 'raftq_members{pod="0",kind="voter"}': "3x60"},
    ),
    fires(
        *("RaftqLabelledLeadersNotOne", "although the leader changes meanwhile", "30s"),
        {
            'raftq_is_leader{pod="0"}': "1 0x5",
            'raftq_is_leader{pod="1"}': "0 1x5",
            'raftq_labelled_leaders{pod="0"}': "2x5",
            'raftq_labelled_leaders{pod="1"}': "2x5",
            'raftq_api_last_success_timestamp_seconds{pod="0"}': "0+15x5",
            'raftq_api_last_success_timestamp_seconds{pod="1"}': "0+15x5",
        },
    ),
    fires(
        *("RaftqLabelledLeadersNotOne", "when no pod is labelled", "1m"),
        {
            'raftq_is_leader{pod="0"}': "1x5",
            'raftq_labelled_leaders{pod="0"}': "0x5",
            'raftq_api_last_success_timestamp_seconds{pod="0"}': "0+15x5",
        },
    ),
    quiet(
        *("RaftqLabelledLeadersNotOne", "while only a follower's count is old", "1m"),
        {
            'raftq_is_leader{pod="0"}': "1x5",
            'raftq_is_leader{pod="1"}': "0x5",
            'raftq_labelled_leaders{pod="0"}': "1x5",
            'raftq_labelled_leaders{pod="1"}': "0x5",
            'raftq_api_last_success_timestamp_seconds{pod="0"}': "0+15x5",
            'raftq_api_last_success_timestamp_seconds{pod="1"}': "0+15x5",
        },
    ),
    quiet(
        *("RaftqLabelledLeadersNotOne", "while the Kubernetes API does not answer", "5m"),
        {
            'raftq_is_leader{pod="0"}': "0x4 1x20",
            'raftq_labelled_leaders{pod="0"}': "0x20",
            'raftq_api_last_success_timestamp_seconds{pod="0"}': "0x20",
        },
    ),
    fires(
        *("RaftqLabelPending", "although the leader changes meanwhile", "1m"),
        {'raftq_label_pending{pod="0"}': "1x2 0x5", 'raftq_label_pending{pod="1"}': "0x1 1x5"},
    ),
    quiet(
        *("RaftqLabelPending", "during a change of leader", "1m"),
        {'raftq_label_pending{pod="0"}': "0 1 1 0x5", 'raftq_label_pending{pod="1"}': "0x5"},
    ),
    fires(
        *("RaftqKubernetesApiUnreachable", "when one member does not reach it", "4m"),
        {
            'raftq_api_last_success_timestamp_seconds{pod="0"}': "0+15x20",
            'raftq_api_last_success_timestamp_seconds{pod="1"}': "0+15x4 60x20",
        },
    ),
    quiet(
        *("RaftqKubernetesApiUnreachable", "between two reads", "5m"),
        {'raftq_api_last_success_timestamp_seconds{pod="0"}': "0x4 75x4 150x4 225x8"},
    ),
    fires(FLAPPING, "if a rollout follows two faults", "15m", changes(*["pod-not-ready"] * 2, *["shutdown"] * 2)),
    *(
        fires(FLAPPING, f"at the fourth change for the reason {code}", "4m", changes(*[code] * 4))
        for code, reason in CHANGE_REASONS.items()
        if reason.is_fault
    ),
    fires(FLAPPING, "if the preferred leader crashes twice", "4m", changes(*["connection-lost", "preference"] * 2)),
    fires(FLAPPING, "after four elections between two scrapes", "1m", changes(*["silent"] * 4, every=0)),
    fires(FLAPPING, "if all agents keep restarting together", "4m", changes(*["first"] * 4)),
    fires(FLAPPING, "if the leader's pod is evicted all the time", "9m", changes(*["shutdown"] * 15, every=2)),
    fires(
        *(FLAPPING, "after four changes among agents that report no reasons", "15m"),
        {'raftq_leader_changes_total{pod="0"}': "1x4 2x4 3x4 4x4 5x60"},
    ),
    quiet(
        *(FLAPPING, "if scrapes fail while the former leader's series has no staleness marker", "15m"),
        {
            'raftq_leader_changes_total{pod="0"}': "5x9",
            'raftq_leader_changes_total{pod="1"}': "5x9" + " 6x2 stale" * 4 + " 6x40",
        },
    ),
    quiet(FLAPPING, "during three rollouts", "39m", THREE_ROLLOUTS),
    quiet(
        *(FLAPPING, "during three rollouts with a preferred leader, if each restart counts as a change too", "30m"),
        changes(*["shutdown", "preference", "shutdown", "first"] * 3),
    ),
    quiet(FLAPPING, "after six requested handovers", "30m", changes(*["requested"] * 6)),
    quiet(
        *(FLAPPING, "after three changes, and restarts of the agents", "15m"),
        {
            'raftq_leader_changes_total{pod="0"}': "7x4 8x4 0x4 1x4 2x60",
            'raftq_leader_changes_total{pod="1"}': "1x4 4x60",
        },
    ),
    fires(
        *("RaftqSlowDisk", "when 2% of the writes take more than 10% of the election timeout", "15m"),
        {
            'raftq_persist_seconds_bucket{pod="0",le="0.025"}': "0+49x60",
            'raftq_persist_seconds_bucket{pod="0",le="0.05"}': "0+50x60",
            'raftq_persist_seconds_bucket{pod="0",le="+Inf"}': "0+50x60",
            'raftq_minimum_election_timeout_seconds{pod="0"}': "0.25x60",
        },
    ),
    fires("RaftqSlowDisk", "when a write never finishes", "11m", {'raftq_slow_sync_seconds{pod="0"}': "0+15x60"}),
    quiet("RaftqSlowDisk", "after a short stall", "15m", {'raftq_slow_sync_seconds{pod="0"}': "0+15x8 120x4 0x50"}),
    quiet(
        *("RaftqSlowDisk", "with a longer election timeout", "15m"),
        {
            'raftq_persist_seconds_bucket{pod="0",le="0.025"}': "0+49x60",
            'raftq_persist_seconds_bucket{pod="0",le="0.05"}': "0+50x60",
            'raftq_persist_seconds_bucket{pod="0",le="+Inf"}': "0+50x60",
            'raftq_minimum_election_timeout_seconds{pod="0"}': "1x60",
        },
    ),
    fires(
        *("RaftqSlowNetwork", "although the leader changes meanwhile", "10m"),
        {
            'raftq_heartbeat_rtt_seconds{pod="0",peer="2"}': "0.045x20 stale",
            'raftq_heartbeat_rtt_seconds{pod="1",peer="2"}': "_x23 0.045x40",
            'raftq_heartbeat_interval_seconds{pod="0"}': "0.05x60",
        },
    ),
    quiet(
        *("RaftqSlowNetwork", "while one answer in ten is slow", "20m"),
        {
            'raftq_heartbeat_rtt_seconds{pod="0",peer="2"}': " ".join(["0.001x8 0.2"] * 10),
            'raftq_heartbeat_interval_seconds{pod="0"}': "0.05x60",
        },
    ),
    fires(
        *("RaftqEventLoopStalls", "when they continue", "20m"),
        {'raftq_event_loop_stalls_total{pod="0"}': "0x80", 'raftq_event_loop_stalls_total{pod="1"}': "0+1x80"},
    ),
    quiet(
        *("RaftqEventLoopStalls", "after a burst of them", "20m"),
        {'raftq_event_loop_stalls_total{pod="0"}': "0+5x10 50x80"},
    ),
    fires("RaftqDocumentFillingUp", "at 80%, beside an empty member", "2m", document("800x40") | document("2x40", "1")),
    quiet("RaftqDocumentFillingUp", "below 80%", "10m", document("799x40") | document("799x40", "1")),
    quiet("RaftqDocumentFillingUp", "while a restarted member replays deletions", "10m", document("900x2 100x37")),
    fires(
        *("RaftqVolumeFillingUp", "while one volume fills steadily", "180m"),
        {
            'raftq_volume_bytes{pod="0",kind="free"}': "900000000x720",
            'raftq_volume_bytes{pod="1",kind="free"}': "900000000-1000000x720",
        },
    ),
    fires(
        *("RaftqVolumeFillingUp", "before a volume is full that fills in a new pod's first 45 minutes", "32m"),
        {'raftq_volume_bytes{pod="0",kind="free"}': "900000000-5000000x128"},
    ),
    fires(
        *("RaftqVolumeFillingUp", "almost four hours before an old volume is full", "160m"),
        {'raftq_volume_bytes{pod="0",kind="free"}': "900000000-600000x640"},
    ),
    quiet(
        *("RaftqVolumeFillingUp", "for a volume that lasts more than four hours", "150m"),
        {'raftq_volume_bytes{pod="0",kind="free"}': "900000000-550000x600"},
    ),
    quiet(
        *("RaftqVolumeFillingUp", "while compaction frees every 20 minutes what the log took", "180m"),
        {'raftq_volume_bytes{pod="0",kind="free"}': " ".join(["900000000x240", *["900000000-1000000x80"] * 6])},
    ),
    fires(
        *("RaftqVolumeFull", "when one volume is full", "2m"),
        {'raftq_volume_full{pod="0"}': "0x20", 'raftq_volume_full{pod="1"}': "0 1x20"},
    ),
    quiet(
        *("RaftqVolumeFull", "after the volume was full only briefly", "2m"),
        {'raftq_volume_full{pod="0"}': "0 1 1 0x20"},
    ),
    fires(
        *("RaftqCertificateExpiring", "six days before the expiry", "15m"),
        {'raftq_certificate_expiry_timestamp_seconds{pod="0"}': f"{6 * 86400}x60"},
    ),
    quiet(
        *("RaftqCertificateExpiring", "eight days before the expiry", "15m"),
        {'raftq_certificate_expiry_timestamp_seconds{pod="0"}': f"{8 * 86400}x60"},
    ),
    fires(
        *("RaftqCertificateExpiring", "when only the certificate of the HTTP API expires", "15m"),
        {
            'raftq_certificate_expiry_timestamp_seconds{pod="0"}': f"{90 * 86400}x60",
            'raftq_http_certificate_expiry_timestamp_seconds{pod="0"}': f"{6 * 86400}x60",
        },
    ),
    quiet(
        *("RaftqCertificateExpiring", "after the certificate of the HTTP API was renewed", "15m"),
        {'raftq_http_certificate_expiry_timestamp_seconds{pod="0"}': f"{6 * 86400}x20 {90 * 86400}x40"},
    ),
    fires(
        *("RaftqLimitReached", "although the leader changes meanwhile", "6m"),
        {
            'raftq_limit_refusals_total{pod="0",limit="namespace_join_limit",limited_namespace="shop"}': "1+1x12 13x20",
            'raftq_limit_refusals_total{pod="1",limit="namespace_join_limit",limited_namespace="shop"}': "_x13 1+1x20",
        },
    ),
    fires(
        *("RaftqLimitReached", "when a client stays above its limit", "6m"),
        {'raftq_limit_refusals_total{pod="0",limit="client_connection_limit"}': "1+5x40"},
    ),
    quiet(
        *("RaftqLimitReached", "after a burst of refusals", "15m"),
        {'raftq_limit_refusals_total{pod="0",limit="client_request_limit"}': "1+500x8 4001x60"},
    ),
    fires(
        *("RaftqProposalsFailing", "when a write in ten fails, at whichever member", "10m"),
        {
            'raftq_http_requests_total{pod="0",route="/v1/data/{key}",method="PUT",code="200"}': "0+9x40",
            'raftq_http_requests_total{pod="1",route="/v1/transactions",method="POST",code="503"}': "0+1x40",
        },
    ),
    quiet(
        *("RaftqProposalsFailing", "while only reads and conditional writes fail", "10m"),
        {
            'raftq_http_requests_total{pod="0",route="/v1/data/{key}",method="PUT",code="200"}': "0+9x40",
            'raftq_http_requests_total{pod="0",route="/v1/data/{key}",method="PUT",code="412"}': "0+9x40",
            'raftq_http_requests_total{pod="0",route="/v1/data/{key}",method="GET",code="503"}': "0+9x40",
        },
    ),
    fires(
        *("RaftqApplicationHookFailing", "when it fails on one pod after the other", "10m"),
        {
            'raftq_application_hooks_total{pod="0",hook="promote",outcome="failed"}': "0x4 1x40",
            'raftq_application_hooks_total{pod="1",hook="promote",outcome="failed"}': "0x8 1x40",
        },
    ),
    quiet(
        *("RaftqApplicationHookFailing", "while hooks are done or superseded", "10m"),
        {
            'raftq_application_hooks_total{pod="0",hook="promote",outcome="done"}': "0+1x40",
            'raftq_application_hooks_total{pod="0",hook="promote",outcome="killed"}': "0+1x40",
            'raftq_application_hooks_total{pod="0",hook="promote",outcome="failed"}': "0x4 1x40",
        },
    ),
    fires(
        *("RaftqVersionSkew", "when an upgrade stops half-way", "65m"),
        {'raftq_build_info{pod="0",version="0.1.0"}': "1x260", 'raftq_build_info{pod="1",version="0.2.0"}': "1x260"},
    ),
    quiet(
        *("RaftqVersionSkew", "after an upgrade", "65m"),
        {
            'raftq_build_info{pod="0",version="0.1.0"}': "1x40 stale",
            'raftq_build_info{pod="0",version="0.2.0"}': "_x42 1x220",
            'raftq_build_info{pod="1",version="0.2.0"}': "1x260",
        },
    ),
    fires(
        *("RaftqPausedTooLong", "after two hours", "125m"),
        {'raftq_paused{pod="0"}': "1x500", 'raftq_paused{pod="1"}': "1x500"},
    ),
    quiet(
        *("RaftqPausedTooLong", "after the cluster was resumed", "125m"),
        {'raftq_paused{pod="0"}': "1x400 0x100", 'raftq_paused{pod="1"}': "1x400 0x100"},
    ),
    fires(
        *("RaftqLeaderServiceNoLeader", "although the leader of the agents changes meanwhile", "1m30s"),
        {
            'raftq_leader_service_led{pod="0",leader_service="shop/a"}': "1 0 0 stale",
            'raftq_leader_service_led{pod="1",leader_service="shop/a"}': "_x4 0x10",
            'raftq_leader_service_led{pod="1",leader_service="shop/b"}': "1x10",
        },
    ),
    quiet(
        *("RaftqLeaderServiceNoLeader", "once the next leader sees a healthy pod", "10m"),
        {
            'raftq_leader_service_led{pod="0",leader_service="shop/a"}': "1 0 0 stale",
            'raftq_leader_service_led{pod="1",leader_service="shop/a"}': "_x3 1x40",
        },
    ),
    fires(
        *("RaftqLeaderServiceNoSpare", "although the leader of the agents changes meanwhile", "10m"),
        {
            'raftq_leader_service_spares{pod="0",leader_service="shop/a"}': "0x20 stale",
            'raftq_leader_service_spares{pod="1",leader_service="shop/a"}': "_x23 0x40",
        },
    ),
    quiet(
        *("RaftqLeaderServiceNoSpare", "while pods are replaced one after the other", "20m"),
        {'raftq_leader_service_spares{pod="0",leader_service="shop/a"}': " ".join(["0x20 1x4"] * 4)},
    ),
    fires(
        *("RaftqLeaderServiceFlapping", "after four changes for several reasons, by two agents", "15m"),
        {
            'raftq_leader_service_changes_total{pod="0",leader_service="shop/a",reason="not-ready"}': "0x4 1x4 2x60",
            'raftq_leader_service_changes_total{pod="0",leader_service="shop/a",reason="deleted"}': "0x6 1x60",
            'raftq_leader_service_changes_total{pod="1",leader_service="shop/a",reason="deleted"}': "0x20 1x60",
        },
    ),
    quiet(
        *("RaftqLeaderServiceFlapping", "after three changes each of two Services", "15m"),
        {
            'raftq_leader_service_changes_total{pod="0",leader_service="shop/a",reason="deleted"}': "0x4 3x60",
            'raftq_leader_service_changes_total{pod="0",leader_service="shop/b",reason="deleted"}': "0x4 3x60",
        },
    ),
    fires(
        *("RaftqLeasesRunOut", "after three crashes without a proof, counted by two agents", "1h"),
        {
            'raftq_leases_ran_out_total{pod="0",lease="shop/a",reason="runs"}': "0x4 1x10 2x300",
            'raftq_leases_ran_out_total{pod="1",lease="shop/a",reason="unseen-end"}': "0x40 1x300",
            'raftq_leases_released_total{pod="0",lease="shop/a"}': "0x60 2x300",
            'raftq_leases_released_total{pod="1",lease="shop/a"}': "0x300",
        },
    ),
    quiet(
        *("RaftqLeasesRunOut", "if most crashes lead to a release", "1h"),
        {
            'raftq_leases_ran_out_total{pod="0",lease="shop/a",reason="runs"}': "0x4 3x300",
            'raftq_leases_released_total{pod="0",lease="shop/a"}': "0x3 4x300",
            'raftq_leases_ran_out_total{pod="0",lease="shop/b",reason="runs"}': "0x4 2x300",
            'raftq_leases_released_total{pod="0",lease="shop/b"}': "0x300",
        },
    ),
    fires(
        *("RaftqProgramNotRunning", "although the leader of the agents changes meanwhile", "2m30s"),
        {
            'raftq_election_held{pod="0",election="shop/a"}': "1 0 0 0 stale",
            'raftq_election_held{pod="1",election="shop/a"}': "_x5 0x20",
            'raftq_election_held{pod="1",election="shop/b"}': "1x20",
        },
    ),
    fires(
        *("RaftqProgramNotRunning", "although a crashing program runs briefly every minute", "10m"),
        {
            'raftq_election_held{pod="0",election="shop/a"}': " ".join(["1 0x2"] * 11),
            'raftq_election_failures_total{pod="0",election="shop/a"}': " ".join(f"{n}x3" for n in range(11)),
        },
    ),
    quiet(
        *("RaftqProgramNotRunning", "when a standby takes over after one crash", "10m"),
        {
            'raftq_election_held{pod="0",election="shop/a"}': "1x9 0 1x30",
            'raftq_election_failures_total{pod="0",election="shop/a"}': "0x9 1x31",
        },
    ),
    quiet(
        *("RaftqProgramNotRunning", "while a program moves to another pod again and again", "10m"),
        {'raftq_election_held{pod="0",election="shop/a"}': " ".join(["1x3 0"] * 10)},
    ),
    fires(
        *("RaftqProgramNoSpare", "although the leader of the agents changes meanwhile", "10m"),
        {
            'raftq_election_waiting{pod="0",election="shop/a"}': "0x20 stale",
            'raftq_election_waiting{pod="1",election="shop/a"}': "_x23 0x40",
        },
    ),
    quiet(
        *("RaftqProgramNoSpare", "while pods are replaced one after the other", "20m"),
        {'raftq_election_waiting{pod="0",election="shop/a"}': " ".join(["0x20 1x4"] * 4)},
    ),
    fires(*("RaftqMetricsAbsent", "when no pod is scraped", "12m"), {'raftq_term{pod="0"}': "1x4 stale"}),
    fires(
        *("RaftqMetricsAbsent", "when one pod is not scraped", "12m"),
        {
            'raftq_term{pod="0"}': "1x60",
            'raftq_term{pod="1"}': "1x60",
            'raftq_members{pod="0",kind="connected"}': "2x60",
        },
    ),
    quiet(
        *("RaftqMetricsAbsent", "while a member is down", "12m"),
        {
            'raftq_term{pod="0"}': "1x60",
            'raftq_term{pod="1"}': "1x60",
            'raftq_members{pod="0",kind="connected"}': "1x60",
        },
    ),
    *AFTER_A_RESTART_OF_PROMETHEUS,
]


def test_prometheus_accepts_the_rules() -> None:
    promtool("check", "rules", ALERTS)


def first_case(alert: str, *, fires: bool) -> Case:
    return next(case for case in CASES if (case.alert, case.fires) == (alert, fires))


def scrapes(duration: str) -> int:
    parts = re.findall(r"(\d+)(\w)", duration)
    return sum(int(number) * {"h": 3600, "m": 60, "s": 1}[unit] for number, unit in parts) // 15


def in_other_surroundings(case: Case) -> dict[str, tuple[dict[str, str], str]]:
    """Return the series of `case` with other labels, and the labels that its alert must then have.

    A second Helm release in the namespace has the opposite condition, which must neither raise nor silence the alert.
    """
    opposite = first_case(case.alert, fires=not case.fires).series
    series = case.series
    if not any(name.startswith("raftq_term") for name in series):  # every real agent exports it
        series = series | {'raftq_term{pod="0"}': f"1x{scrapes(case.at)}"}

    def beside(labels: str) -> dict[str, str]:
        return with_labels(series, labels) | of_neighbour(opposite, labels)

    # These alerts come from absent series, or from the series of the proxy, whose labels these tests do not change.
    overwritten = CHART_LABELS if case.alert in ("RaftqMetricsAbsent", DROPPING) else OVERWRITTEN
    upgraded = relabelled(series, scrapes(case.at) // 2)
    situations = {
        "during the upgrade": (upgraded | of_neighbour(opposite, RELEASE_LABELS), CHART_LABELS),
        "with an overwritten label": (beside(OVERWRITTEN), overwritten),
    }
    if case.fires:
        situations["with the chart's labels"] = (beside(CHART_LABELS), CHART_LABELS)
    if case.alert in ("RaftqNoLeader", "RaftqMetricsAbsent", "RaftqVolumeFull"):  # the others select like the last one
        situations["with a renamed label"] = (beside(RENAMED), overwritten)
    return situations


def evaluation_interval(case: Case) -> str:
    rule = RULES[case.alert]
    has_state = "for" in rule or "ALERTS" in rule["expr"]
    if case.fires and not has_state:
        return case.at  # only the last evaluation counts
    return "5m" if scrapes(case.at) >= 240 else "15s"


@pytest.mark.parametrize("case", CASES, ids=str)
def test_alert(case: Case, tmp_path: Path) -> None:
    """All cases run without the label `raftq_cluster`. The first two of each alert also run with other labels."""
    situations = {"without raftq_cluster": (case.series, CHART_LABELS)}
    if case is first_case(case.alert, fires=case.fires):
        situations |= in_other_surroundings(case)
    firing = f'ALERTS{{alertname="{case.alert}",alertstate="firing"}}'
    query = firing if case.fires else f"max_over_time({firing}[{case.at}])"
    expected = {name: (series, {labels: 1} if case.fires else {}) for name, (series, labels) in situations.items()}
    rules = [RULES[case.alert]]
    query = f"max by (namespace, cluster, raftq_cluster) ({query})"
    check_situations(tmp_path, expected, query, case.at, rules, every=evaluation_interval(case))


@HISTORY.mark
def test_each_alert_of_the_release_still_exists_with_its_labels() -> None:
    command = ["git", "show", f"{RELEASE}:deploy/monitoring/alerts.yaml"]
    released = yaml.load(
        processes.run(command, cwd=REPOSITORY, capture_output=True, check=True).stdout, yaml.CSafeLoader
    )
    labels = {rule["alert"]: rule["labels"] for rule in released["groups"][0]["rules"]}
    assert {alert: RULES[alert]["labels"] for alert in labels} == labels


@pytest.mark.parametrize("alert", ROUTING_ALERTS)
def test_alert_keeps_firing_while_leadership_moves_between_unready_pods(alert: str, tmp_path: Path) -> None:
    interruptions = f'sum_over_time(absent(ALERTS{{alertname="{alert}",alertstate="firing"}})[13m:15s])'
    check_query(tmp_path, UNREADY_IN_TURN, interruptions, "20m", {}, [RULES[alert]])


@pytest.mark.parametrize("alert", ROUTING_ALERTS)
def test_alert_resolves_about_two_minutes_after_the_repair(alert: str, tmp_path: Path) -> None:
    repaired_at_10m = pod("0", leads="1x80", ready="0x19 1x60")
    check_query(tmp_path, repaired_at_10m, "ALERTS", "12m", {}, [RULES[alert]])


PAGES = 'count by (alertname) (max_over_time(ALERTS{severity="critical",alertstate="firing"}[15m]))'
CRITICAL = [rule for rule in RULES.values() if rule["labels"]["severity"] == "critical"]
KNOWN_LEADER = {'raftq_leaderless_seconds{pod="0"}': "0x80"}


@pytest.mark.parametrize("series", [UNREADY_LEADER, UNREADY_IN_TURN], ids=["stays", "moves"])
def test_unready_leader_raises_one_critical_alert(series: dict[str, str], tmp_path: Path) -> None:
    expected = {'alertname="RaftqNoLeaderEndpoint"': 1}
    check_query(tmp_path, series | KNOWN_LEADER, PAGES, "15m", expected, CRITICAL)


@pytest.mark.parametrize("alert", ONE_PAGE)
def test_empty_direct_route_raises_one_critical_alert(alert: str, tmp_path: Path) -> None:
    before = {'raftq_leaderless_seconds{pod="replaced"}': "0x19 stale"}
    check_query(tmp_path, ONE_PAGE[alert] | before, PAGES, "15m", {f'alertname="{alert}"': 1}, CRITICAL)


@pytest.mark.parametrize(
    ("alert", "series"),
    [
        (DROPPING, HEALTHY_LEADER | dropped("0x23 1+9x76", "no-leader")),
        ("RaftqNoLeader", ONE_PAGE["RaftqNoLeader"] | dropped("0x23 1+9x76", "no-leader")),
        ("RaftqNoLeaderEndpoint", UNREADY_LEADER | dropped("0x23 1+9x76", "unreachable")),
    ],
    ids=["leader is healthy", "no leader", "leader is unready"],
)
def test_dropped_clients_raise_one_critical_alert(alert: str, series: dict[str, str], tmp_path: Path) -> None:
    before = {'raftq_leaderless_seconds{pod="replaced"}': "0x19 stale"}
    check_query(tmp_path, series | before, PAGES, "15m", {f'alertname="{alert}"': 1}, CRITICAL)


def test_proxy_alert_resolves_twelve_minutes_after_the_last_drop(tmp_path: Path) -> None:
    check_query(tmp_path, dropped("0+1x40 40x60"), "ALERTS", "22m", {}, [RULES[DROPPING]])


def test_held_label_does_not_hide_a_lost_quorum(tmp_path: Path) -> None:
    """The pod keeps its label and its endpoint without a time limit, so the routing metrics look healthy."""
    series = pod(
        "0",
        leads="1x3 0x76",
        ready="1x80",
        raftq_label_held="0x3 1x76",
        raftq_label_pending="0x80",
        **{ROUTE: "1x3 stale"},
    )
    series |= {
        'raftq_leaderless_seconds{pod="0"}': "0x23 15+15x76",
        'raftq_members{pod="0",kind="connected"}': "2x23 0x76",
        'raftq_members{pod="0",kind="voter"}': "3x100",
    }
    expected = {'alertname="RaftqNoLeader"': 1, 'alertname="RaftqQuorumLost"': 1}
    check_query(tmp_path, series, PAGES, "8m", expected, CRITICAL)


@pytest.mark.parametrize(
    ("stopped", "running", "alerts"),
    [("raftq", "other", ()), ("other", "raftq", ("RaftqNoLeader", "RaftqMetricsAbsent"))],
)
def test_missing_pods_raise_alerts_unless_their_statefulset_was_scaled_to_zero(
    stopped: str, running: str, alerts: tuple[str, ...], tmp_path: Path
) -> None:
    series = {
        'raftq_term{pod="0"}': "1x3 stale",
        'raftq_leaderless_seconds{pod="0"}': "0x3 stale",
        f'kube_statefulset_replicas{{statefulset="{stopped}"}}': "3x5 0x60",  # it is scraped 30 s later
        f'kube_statefulset_replicas{{statefulset="{running}"}}': "3x65",
    }
    query = 'count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[15m]))'
    check_query(tmp_path, series, query, "15m", {f'alertname="{each}"': 1 for each in alerts}, list(RULES.values()))


@pytest.mark.parametrize("metric", ["certificate", "http_certificate"])
@pytest.mark.parametrize(("expires_at", "state"), [(86400, "expires"), (60, "has expired")])
def test_certificate_alert_says_whether_the_certificate_has_expired(
    metric: str, expires_at: int, state: str, tmp_path: Path
) -> None:
    rule = RULES["RaftqCertificateExpiring"]
    as_labels = rule | {"labels": rule["annotations"], "for": "0s"}  # a query can read labels, but not annotations
    series = {f'raftq_{metric}_expiry_timestamp_seconds{{pod="0"}}': f"{expires_at}x20"}
    query = f'count(ALERTS{{summary=~".* {state}.*",description=~".* {state}.*"}})'
    check_query(tmp_path, series, query, "2m", {"": 1}, [as_labels])


@pytest.mark.parametrize(
    ("first_scrape", "expected"), [("0x20", {}), ("_", {"": 1})], ids=["pods run", "pods are gone"]
)
def test_restart_of_prometheus_pages_only_if_the_pods_are_gone(
    first_scrape: str, expected: dict[str, int], tmp_path: Path
) -> None:
    """Prometheus is down from 1m to 3m. It scrapes once a minute, so it may have no new sample until 4m."""
    series = {'raftq_leaderless_seconds{pod="0"}': f"0 _x15 {first_scrape}", 'up{pod="other"}': "1x4 _x7 1x20"}
    query = 'count(max_over_time(ALERTS{alertstate="firing"}[5m]))'
    check_query(tmp_path, series, query, "4m45s", expected, [RULES["RaftqNoLeader"]])


@pytest.mark.parametrize(
    "free", ["50e9x4 45e9x115", "50e9-100e6x39 46e9x80"], ids=["one image pull", "ten minutes of other writes"]
)
def test_volume_alert_is_not_pending_for_a_new_pod_on_a_shared_disk(free: str, tmp_path: Path) -> None:
    series = {'raftq_volume_bytes{pod="0",kind="free"}': free}
    check_query(tmp_path, series, "max_over_time(ALERTS[30m])", "30m", {}, [RULES["RaftqVolumeFillingUp"]])


def test_new_label_raises_no_alert_in_a_healthy_cluster(tmp_path: Path) -> None:
    counted = {"raftq_leader_changes_total": "9", "raftq_event_loop_stalls_total": "99", "raftq_leader_endpoints": "1"}
    series = member("0", "a", raftq_is_leader="1", raftq_labelled_leaders="1", **{ROUTE: "1"}, **counted)
    series |= member("1", "b", **counted) | member("2", "c", **counted) | dropped("500x40")
    rules = [*RULES.values(), *recording_rules()]
    check_query(tmp_path, relabelled(series, 24), "max_over_time(ALERTS[9m])", "9m", {}, rules)


@pytest.mark.parametrize("alert", RULES)
def test_alert_ignores_the_last_samples_of_a_pod_that_is_gone(alert: str) -> None:
    """A selector needs a time range, a limit on the age of its samples, or a join with a selector that has one."""
    for selector in re.findall(r"\b(raftq_\w+\{[^}]*\})(?!\[)", RULES[alert]["expr"].split("absent(")[0]):
        is_joined = re.search(r"and \(raftq_is_leader", RULES[alert]["expr"])
        assert is_joined or selector.endswith('pod=""}') or f"(1, timestamp({selector}))" in RULES[alert]["expr"]


def test_each_alert_has_a_firing_and_a_quiet_case() -> None:
    alerts = RULES.keys()
    assert {case.alert for case in CASES if case.fires} == alerts
    assert {case.alert for case in CASES if not case.fires} == alerts
