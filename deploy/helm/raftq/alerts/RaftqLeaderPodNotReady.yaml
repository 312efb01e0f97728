alert: RaftqLeaderPodNotReady
# Counts the samples of whichever pod is the leader, so that handovers between unready pods do not reset the alert. The
# severity is only `warning`, because RaftqNoLeaderEndpoint pages for this case. Readiness is ignored while the
# Kubernetes API is unavailable, because it is then out of date. The `offset` gives a new installation 5 minutes to
# become Ready.
expr: |
  count_over_time(
    max by (namespace, cluster) (
      (
        raftq_pod_ready{$release} == 0
        and time() - raftq_api_last_success_timestamp_seconds{$release} < 60
        or raftq_application_healthy{$release} == 0
      )
      and $current(raftq_is_leader{$release}) == 1
      and on (namespace, cluster) last_over_time(raftq_term{$release}[10m] offset 5m)
    )[3m:15s]
  ) > 4
labels:
  severity: warning
annotations:
  summary: The leader's pod of raftq cluster {{ $labels.namespace }}/$name is not ready
  description: For more than 1 of the last 3 minutes, the leader's pod was not Ready or its application was
    unhealthy. Leadership has not moved to a pod that stays healthy. Run `raftq status` to see why.
  runbook_url: docs/runbooks/RaftqLeaderPodNotReady.md
