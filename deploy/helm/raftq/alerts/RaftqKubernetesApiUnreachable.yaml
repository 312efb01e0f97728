alert: RaftqKubernetesApiUnreachable
# Every member reads the pods at least every 32 seconds. Followers count too, because any of them may become the leader
# and would then be unable to label its pod. The age is measured at the time of the scrape, so that it stops growing
# when the pod is gone.
expr: |
  max by (namespace, cluster) (
    timestamp(raftq_api_last_success_timestamp_seconds{$release})
      - $current(raftq_api_last_success_timestamp_seconds{$release})
  ) > 120
labels:
  severity: warning
annotations:
  summary: A member of raftq cluster {{ $labels.namespace }}/$name cannot use the Kubernetes API
  description: The member has made no successful request to the Kubernetes API for {{ $value | humanizeDuration }}. Raft
    elections and writes continue, but while this member is the leader, it cannot update the leader label or the
    Services.
  runbook_url: docs/runbooks/RaftqKubernetesApiUnreachable.md
