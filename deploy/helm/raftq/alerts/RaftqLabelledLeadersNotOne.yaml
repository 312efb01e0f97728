alert: RaftqLabelledLeadersNotOne
# Uses the leader's count, because followers read the pods less often. The count is ignored while the Kubernetes API is
# unavailable, because it is then out of date.
expr: |
  max by (namespace, cluster) (
    raftq_labelled_leaders{$release} != 1
    and $current(raftq_is_leader{$release}) == 1
    and time() - raftq_api_last_success_timestamp_seconds{$release} < 60
  )
for: 30s
labels:
  severity: critical
annotations:
  summary: '{{ $value }} pods of raftq cluster {{ $labels.namespace }}/$name have the leader label'
  description: Exactly one pod should have the leader label. Services that select the label may have no endpoint, or
    send some of their traffic to a follower.
  runbook_url: docs/runbooks/RaftqLabelledLeadersNotOne.md
