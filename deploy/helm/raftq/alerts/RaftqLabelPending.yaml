alert: RaftqLabelPending
expr: max by (namespace, cluster) ($current(raftq_label_pending{$release})) == 1
for: 1m
labels:
  severity: warning
annotations:
  summary: The role labels of raftq cluster {{ $labels.namespace }}/$name cannot be updated
  description: An agent has been unable to confirm that the labels match the current leader, usually because the
    Kubernetes API is not responding or is rejecting its requests. Services that select the leader label may not follow
    the current leader.
  runbook_url: docs/runbooks/RaftqLabelPending.md
