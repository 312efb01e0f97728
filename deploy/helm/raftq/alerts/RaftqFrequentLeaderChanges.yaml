alert: RaftqFrequentLeaderChanges
expr: max by (namespace, cluster) (increase(raftq_leader_changes_total{$release}[15m])) >= 4
labels:
  severity: warning
annotations:
  summary: The leader of raftq cluster {{ $labels.namespace }}/$name keeps changing
  description: The leader changed {{ $value | printf "%.0f" }} times in the last 15 minutes. Each change delays writes,
    and open connections stay on the former leader.
  runbook_url: docs/runbooks/RaftqFrequentLeaderChanges.md
