alert: RaftqNoReadyStandby
# Each follower contributes 1 if it could serve, 0 if it could not, and nothing if its readiness is unknown. A cluster
# of one member therefore never fires the alert. A pod that keeps turning unready, as in a crash loop, also contributes
# 0 while it is Ready. RaftqMemberDown explains the thresholds.
expr: |
  max by (namespace, cluster) (
    (
      raftq_application_healthy{$release} == 0
      or
      (
        min_over_time(raftq_pod_ready{$release}[10m])
        and resets(raftq_pod_ready{$release}[45m]) >= 3
        and count_over_time((raftq_pod_ready{$release} == 0)[45m:30s]) >= 30
        or raftq_pod_ready{$release}
      )
      and raftq_pod_ready{$release}
      and time() - raftq_api_last_success_timestamp_seconds{$release} < 60
    )
    and $current(raftq_is_leader{$release,pod!~"$nofailover"}) == 0
  ) == 0
for: 10m
labels:
  severity: warning
annotations:
  summary: The raftq cluster {{ $labels.namespace }}/$name has no Ready standby pod
  description: For 10 minutes, no follower that may lead has had a steadily Ready pod and a healthy application. If the
    leader's pod fails or is evicted, no healthy pod can take over its traffic.
  runbook_url: docs/runbooks/RaftqNoReadyStandby.md
