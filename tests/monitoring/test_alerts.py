"""When each alert fires and when it stays quiet, evaluated by promtool."""

import json
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml

from tests.support import processes
from tests.support.deploy.prometheus_server import ALERTS
from tests.support.prerequisites import PROMETHEUS

pytestmark = PROMETHEUS.mark

RULES = {rule["alert"]: rule for rule in yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]}


class Case(NamedTuple):
    alert: str
    fires: bool
    when: str
    at: str
    """Time at which the alert fires, or until which it must not have fired."""
    series: dict[str, str]
    """Values every 15 s from time 0, as promtool reads them: `0x3 5+1x2` is 0 0 0 0 5 6 7."""

    def __str__(self) -> str:
        return f"{self.alert} {'fires' if self.fires else 'is quiet'} {self.when}"


def fires(alert: str, when: str, at: str, series: dict[str, str]) -> Case:
    return Case(alert, True, when, at, series)


def quiet(alert: str, when: str, at: str, series: dict[str, str]) -> Case:
    return Case(alert, False, when, at, series)


CASES = [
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
    fires(
        *("RaftqFrequentLeaderChanges", "after four changes", "15m"),
        {'raftq_leader_changes_total{pod="0"}': "1x4 2x4 3x4 4x4 5x60"},
    ),
    quiet(
        *("RaftqFrequentLeaderChanges", "after three changes, and restarts of the agents", "15m"),
        {
            'raftq_leader_changes_total{pod="0"}': "7x4 8x4 0x4 1x4 2x60",
            'raftq_leader_changes_total{pod="1"}': "1x4 4x60",
        },
    ),
    fires(
        *("RaftqSlowDisk", "when a write in fifty takes more than a tenth of the election timeout", "15m"),
        {
            'raftq_persist_seconds_bucket{pod="0",le="0.025"}': "0+49x60",
            'raftq_persist_seconds_bucket{pod="0",le="0.05"}': "0+50x60",
            'raftq_persist_seconds_bucket{pod="0",le="+Inf"}': "0+50x60",
            'raftq_minimum_election_timeout_seconds{pod="0"}': "0.25x60",
        },
    ),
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
    fires(
        *("RaftqVolumeFillingUp", "when one volume fills fast", "30m"),
        {
            'raftq_volume_bytes{pod="0",kind="free"}': "900000000x120",
            'raftq_volume_bytes{pod="1",kind="free"}': "900000000-1000000x120",
        },
    ),
    quiet(
        *("RaftqVolumeFillingUp", "while compaction frees every 20 minutes what the log took", "180m"),
        {'raftq_volume_bytes{pod="0",kind="free"}': " ".join(["900000000x240", *["900000000-1000000x80"] * 6])},
    ),
    fires(
        *("RaftqVolumeFull", "when one volume is full", "2m"),
        {'raftq_volume_full{pod="0"}': "0x20", 'raftq_volume_full{pod="1"}': "0 1x20"},
    ),
    quiet(*("RaftqVolumeFull", "after a moment on the reserve", "2m"), {'raftq_volume_full{pod="0"}': "0 1 1 0x20"}),
    fires(
        *("RaftqCertificateExpiring", "six days before the end", "15m"),
        {'raftq_certificate_expiry_timestamp_seconds{pod="0"}': f"{6 * 86400}x60"},
    ),
    quiet(
        *("RaftqCertificateExpiring", "eight days before the end", "15m"),
        {'raftq_certificate_expiry_timestamp_seconds{pod="0"}': f"{8 * 86400}x60"},
    ),
    fires(
        *("RaftqProposalsFailing", "when a write in ten fails, at whichever member", "10m"),
        {
            'raftq_http_requests_total{pod="0",route="/v1/data/{key}",method="PUT",code="200"}': "0+9x40",
            'raftq_http_requests_total{pod="1",route="/v1/transactions",method="POST",code="503"}': "0+1x40",
        },
    ),
    quiet(
        *("RaftqProposalsFailing", "while clients send what cannot be done, and reads fail", "10m"),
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
        *("RaftqPausedTooLong", "when the pause has ended", "125m"),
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
        *("RaftqLeaderServiceNoLeader", "once the next leader sees a working pod", "10m"),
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
]


def promtool(*words: str | Path) -> None:
    done = processes.run(["promtool", *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_prometheus_accepts_the_rules() -> None:
    promtool("check", "rules", ALERTS)


@pytest.mark.parametrize("case", CASES, ids=str)
def test_alert(case: Case, tmp_path: Path) -> None:
    release = 'namespace="raftq",cluster="raftq"'
    series = [
        {"series": name.replace("{", f"{{{release},", 1), "values": values} for name, values in case.series.items()
    ]
    firing = f'ALERTS{{alertname="{case.alert}",alertstate="firing"}}'
    query = f"max by (namespace, cluster) ({firing if case.fires else f'max_over_time({firing}[{case.at}])'})"
    expected = [{"labels": f"{{{release}}}", "value": 1}] if case.fires else []
    check = {"eval_time": case.at, "expr": query, "exp_samples": expected}
    test = {"interval": "15s", "input_series": series, "promql_expr_test": [check]}
    rules, file = tmp_path / "rules.json", tmp_path / "test.json"
    rules.write_text(json.dumps({"groups": [{"name": "raftq", "rules": [RULES[case.alert]]}]}))
    file.write_text(json.dumps({"rule_files": [str(rules)], "evaluation_interval": "15s", "tests": [test]}))
    promtool("test", "rules", file)


def test_each_alert_has_a_firing_and_a_quiet_case() -> None:
    alerts = RULES.keys()
    assert {case.alert for case in CASES if case.fires} == alerts
    assert {case.alert for case in CASES if not case.fires} == alerts
