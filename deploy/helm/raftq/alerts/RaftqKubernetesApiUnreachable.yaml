alert: RaftqKubernetesApiUnreachable
# Every member reads the pods at least every 32 seconds. Followers count too, because any of them may become the leader
# and would then be unable to label its pod.
expr: time() - min by (namespace, cluster) (raftq_api_last_success_timestamp_seconds{$release}) > 120
labels:
  severity: warning
annotations:
  summary: A member of raftq cluster {{ $labels.namespace }}/{{ $labels.cluster }} cannot use the Kubernetes API
  description: The member has made no successful request to the Kubernetes API for {{ $value | humanizeDuration }}. Raft
    elections and writes continue, but while this member is the leader, it cannot update the leader label or the
    Services.
  runbook_url: docs/runbooks/RaftqKubernetesApiUnreachable.md
