alert: RaftqLeaderPodNotReady
# Counts samples of whichever pod leads, so that handovers between unready pods do not restart the alert. This is a
# warning because RaftqNoLeaderEndpoint pages for the outage. Readiness is outdated while the API does not answer. The
# `offset` gives a new installation five minutes to become Ready.
expr: |
  count_over_time(
    max by (namespace, cluster) (
      (
        raftq_pod_ready{$release} == 0
        and on (namespace, pod) time() - raftq_api_last_success_timestamp_seconds{$release} < 60
        or raftq_application_healthy{$release} == 0
      )
      and on (namespace, pod) raftq_is_leader{$release} == 1
      and on (namespace, cluster) last_over_time(raftq_term{$release}[10m] offset 5m)
    )[3m:15s]
  ) > 4
labels:
  severity: warning
annotations:
  summary: The leader's pod of {{ $labels.namespace }}/{{ $labels.cluster }} is not ready
  description: For more than one of the last three minutes, the leader's pod was not Ready or its application failed the
    health check. Leadership has not moved to a pod that stays healthy, and `raftq status` shows why.
  runbook_url: docs/runbooks/RaftqLeaderPodNotReady.md
