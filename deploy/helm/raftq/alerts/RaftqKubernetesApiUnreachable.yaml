alert: RaftqKubernetesApiUnreachable
# Every member reads the pods at least every 32 seconds. Followers count too, because any of them may become the leader
# and would then be unable to label its pod.
expr: time() - min by (namespace, cluster) (raftq_api_last_success_timestamp_seconds{$release}) > 120
labels:
  severity: warning
annotations:
  summary: A member of raftq cluster {{ $labels.namespace }}/{{ $labels.cluster }} cannot use the Kubernetes API
  description: The member's last successful request to the Kubernetes API was {{ $value | humanizeDuration }} ago. Raft
    elections and writes continue, but if this member becomes the leader, it cannot update the leader label or the
    Services.
  runbook_url: docs/runbooks/RaftqKubernetesApiUnreachable.md
