alert: RaftqLimitReached
# Sums over all agents, because only the Raft leader enforces the limits per namespace, and the leader may change.
expr: |
  sum by (namespace, cluster, limit, limited_namespace) (rate(raftq_limit_refusals_total{$release}[2m])) > 0
for: 5m
labels:
  severity: warning
annotations:
  summary: The raftq cluster {{ $labels.namespace }}/$name refuses requests because of a limit
  description: '{{ with $labels.limited_namespace }}The namespace {{ . }}{{ else }}A client{{ end }} has reached the
    limit {{ $labels.limit }}, and the agents refuse {{ $value | printf "%.2f" }} requests per second. The singletons
    concerned may be unable to start or fail over.'
  runbook_url: docs/runbooks/RaftqLimitReached.md
