alert: RaftqLeaderServiceFlapping
# Sums over all agents, because each one counts only the changes that it made while it was the Raft leader.
expr: |
  sum by (namespace, cluster, leader_service) (increase(raftq_leader_service_changes_total{$release}[15m])) >= 4
labels:
  severity: warning
annotations:
  summary: Leader Service {{ $labels.leader_service }} keeps switching between pods
  description: The Service switched to another pod {{ $value | printf "%.0f" }} times in the last 15 minutes. Each time,
    open connections stay on the previous pod.
  runbook_url: docs/runbooks/RaftqLeaderServiceFlapping.md
