"""Checks of the Raft cluster over HTTP: leader, voters, clocks, disks, stalls, labels and versions."""

import asyncio
import re
import time
from collections.abc import Iterator, Mapping
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import NamedTuple

from raftq_k8s.api.cluster_view import ClusterView, LabelReport, MemberView
from raftq_k8s.api.readiness import OTHER_CLUSTERS_ADVICE, describe_other_clusters
from raftq_k8s.cli.client_options import make_transport
from raftq_k8s.cli.fetch_cluster import fetch_cluster
from raftq_k8s.cli.findings import Finding
from raftq_k8s.cli.output import format_seconds
from raftq_k8s.cli.status import describe_slow_disks
from raftq_k8s.cli.stuck_release.trouble import NO_KUBECONFIG, Place
from raftq_k8s.client import AgentStatus, Client, ClientError, Unauthorized
from raftq_k8s.client.http import HttpRequest, HttpTransport, NoResponse, RequestNotSent
from raftq_k8s.client.models import decode
from raftq_k8s.node.status import NodeStatus
from raftq_k8s.raft.types import MemberId
from raftq_k8s.release import describe_release

HTTP_TIMEOUT_S = 3.0
_MAX_CLOCK_DIFFERENCE_S = 2.0
_MAX_LAG_ENTRIES = 10_000
_QUORUM_LOST_AFTER_S = 60.0
"""Missing voters are not given up before. A restart takes less."""


class MemberReport(NamedTuple):
    """What only a request from here to the member shows."""

    clock_ahead_s: float
    """Difference to the clock of this machine."""
    stalls: int
    """Stalls of the member's event loop."""


async def fetch_view(client: Client) -> ClusterView | Finding:
    """Return the state of the cluster, or an error that explains why it is unknown."""
    try:
        cluster = await fetch_cluster(client)
    except Unauthorized as error:
        return Finding.error("cluster", str(error), "name the file with the token: --token-file FILE")
    except ClientError as error:
        advice = "check that an agent runs there (--server URL), and its log; on Kubernetes: raftq -n NAME doctor"
        return Finding.error("cluster", str(error), advice)
    if cluster.cluster is None:
        found = f"{cluster.asked} does not belong to a cluster yet: {cluster.waiting_for}"
        return Finding.error("cluster", found, "start what it waits for")
    return cluster


async def check_cluster(cluster: ClusterView, token_file: Path | None, place: Place) -> list[Finding]:
    async with make_transport(token_file) as http:
        reports = await asyncio.gather(*(_fetch_report(http, member) for member in cluster.members))
    named = zip(cluster.members, reports, strict=True)
    return [*check_members(cluster, {member.name: report for member, report in named if report is not None}, place)]


async def _fetch_report(http: HttpTransport, member: MemberView) -> MemberReport | None:
    """`None` if the member cannot be reached from here."""
    if member.http_address is None:
        return None
    server = f"http://{member.http_address}"
    try:
        began_s = time.time()
        response = await http.send(server, HttpRequest("GET", "/v1/status"), HTTP_TIMEOUT_S)
        ended_s = time.time()
        metrics = await http.send(server, HttpRequest("GET", "/metrics"), HTTP_TIMEOUT_S)
        date_s = parsedate_to_datetime(response.headers["date"]).timestamp()
        status = decode(response.body, AgentStatus)
    except (RequestNotSent, NoResponse, ClientError, KeyError, ValueError):
        return None
    if status.member != member.name:
        return None
    stalls = re.search(r"^raftq_event_loop_stalls_total (\S+)", metrics.body.decode(errors="replace"), re.MULTILINE)
    return MemberReport(clock_difference_s(date_s, began_s, ended_s), int(float(stalls[1])) if stalls else 0)


def clock_difference_s(date_s: float, began_s: float, ended_s: float) -> float:
    """Minimum difference of a server's clock to ours. `date_s`, in whole seconds, was read between the other two."""
    return date_s - ended_s if date_s > ended_s else min(0.0, date_s + 1 - began_s)


def check_members(
    cluster: ClusterView, reports: Mapping[MemberId, MemberReport], place: Place = NO_KUBECONFIG
) -> Iterator[Finding]:
    """`reports`: of the members that can be reached from here."""
    members = cluster.members
    yield _check_leader(cluster, reports)
    yield _check_voters(cluster)
    for member in members:
        if member.other_clusters:
            status = NodeStatus(member.name, cluster.cluster, other_clusters=member.other_clusters)
            yield Finding.error(
                "clusters", describe_other_clusters(status), member.waiting_for or OTHER_CLUSTERS_ADVICE
            )
    present = [member for member in members if member.role != "away"]
    if slow := [f"{member.name} by {member.lag:,}" for member in present if (member.lag or 0) > _MAX_LAG_ENTRIES]:
        advice = "check for a slow disk or a throttled CPU; if the lag does not shrink, see the member's log"
        yield Finding.warning("lag", f"behind the leader: {', '.join(slow)} entries", advice)
    if unreachable := [member.name for member in present if member.name not in reports]:
        yield Finding.skipped(
            "http", f"{', '.join(unreachable)} cannot be reached from here: clocks and stalls not checked"
        )
    if reports:
        yield _check_clocks(reports)
    if full := [member.name for member in members if member.volume_full]:
        advice = "enlarge the volumes: until then these members reject writes, and do not lead if another member can"
        yield Finding.error("volumes", f"disk full: {', '.join(full)}", advice)
    if slow_disks := {member.name: member.slow_sync_ms for member in members if member.slow_sync_ms}:
        advice = (
            "use a faster storage class, or find out what else uses these disks: elections and writes wait for them"
        )
        yield Finding.warning("disks", f"slow: {describe_slow_disks(slow_disks)}", advice)
    if stalled := [f"{name} ({each.stalls})" for name, each in reports.items() if each.stalls]:
        found = f"event loop stalls of a quarter of the election timeout: {', '.join(stalled)}"
        advice = (
            "check for an overloaded or swapping node, and for throttling if the agent has a CPU limit; "
            "or set profile to steady, which has longer timeouts"
        )
        yield Finding.warning("stalls", found, advice)
    if cluster.label is not None:
        yield _check_labels(cluster, cluster.label)
    versions = sorted({describe_release(member.version, member.commit) for member in members if member.version})
    if len(versions) > 1:
        yield Finding.warning("versions", f"members run {', '.join(versions)}", "complete the rollout")
    if cluster.paused is not None:
        reason = f": {cluster.paused}" if cluster.paused else ""
        yield Finding.warning("pause", f"the cluster is paused{reason}", f"{place.raftq('resume')} ends it")


def _check_leader(cluster: ClusterView, reports: Mapping[MemberId, MemberReport]) -> Finding:
    """Recovery is advised only if a quorum is really gone."""
    if cluster.leader is not None:
        return Finding.ok("leader", f"{cluster.leader}, term {cluster.term}")
    found = f"no leader for {format_seconds(cluster.leaderless_s)} (according to {cluster.asked})"
    missing = [
        member.name
        for member in cluster.members
        if (member.kind, member.role, member.answered_s_ago) == ("voter", "away", None) and member.name not in reports
    ]
    if 2 * len(missing) < cluster.voters:
        slow = any(member.slow_sync_ms for member in cluster.members)
        advice = "most voters run, so wait for an election: "
        advice += "it takes longer because of slow disks (see below)" if slow else "if none succeeds, see their logs"
    elif cluster.leaderless_s < _QUORUM_LOST_AFTER_S:
        advice = f"start {', '.join(missing)}: most voters are needed for an election"
    else:
        advice = f"start {', '.join(missing)}; if most voters are lost for good: raftq recover --help"
    return Finding.error("leader", found, advice)


def _check_voters(cluster: ClusterView) -> Finding:
    away = [member.name for member in cluster.members if (member.kind, member.role) == ("voter", "away")]
    spare, voters = cluster.tolerates, cluster.voters
    if away:
        tolerance = f"the cluster tolerates {spare or 'no'} further failure{'' if spare < 2 else 's'}"
        if spare < 0:
            tolerance = "there is no quorum, so writes fail"
        advice = "check these pods; if one and its volume are lost for good: raftq members remove NAME"
        found = f"{len(away)} of {voters} voters {'is' if len(away) == 1 else 'are'} unavailable: {', '.join(away)}"
        return Finding.error("voters", f"{found}; {tolerance}", advice)
    if voters > 1 and spare == 0:
        return Finding.warning(
            "voters", f"{voters} voters tolerate no failure", "run an odd number of members, at least three"
        )
    return Finding.ok("voters", f"all {voters} connected" if voters > 1 else "a single one")


def _check_clocks(reports: Mapping[MemberId, MemberReport]) -> Finding:
    wrong = [
        f"{name} {format_seconds(abs(each.clock_ahead_s))} {'ahead' if each.clock_ahead_s > 0 else 'behind'}"
        for name, each in reports.items()
        if abs(each.clock_ahead_s) > _MAX_CLOCK_DIFFERENCE_S
    ]
    if not wrong:
        return Finding.ok("clocks", "all agree with this machine")
    advice = "run NTP on the nodes: Raft does not depend on it, but certificates, history and logs do"
    return Finding.warning("clocks", f"compared with this machine: {', '.join(wrong)}", advice)


def _check_labels(cluster: ClusterView, label: LabelReport) -> Finding:
    advice = "run raftq doctor in these pods and see their logs: the leader Service may have no endpoint"
    if pending := [member.name for member in cluster.members if member.label == "pending"]:
        return Finding.error("label", f"{', '.join(pending)} could not update the leader label", advice)
    if label.labelled_leaders == 0 and cluster.leader is not None:
        advice = (
            f"if an application runs beside {cluster.leader}, it does not serve: see its log, and GET /v1/application "
            "there"
        )
    if label.labelled_leaders not in (1, None):
        return Finding.error("label", f"{label.labelled_leaders} pods have the leader label", advice)
    return Finding.ok("label", "one pod has the leader label")
