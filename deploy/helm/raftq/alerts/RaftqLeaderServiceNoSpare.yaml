alert: RaftqLeaderServiceNoSpare
# Only the Raft leader exports this metric. `last_over_time` fills the gap during a Raft election, which would otherwise
# reset the `for` timer.
expr: |
  (
    max by (namespace, cluster, leader_service) ($current(raftq_leader_service_spares{$release}))
    or
    max by (namespace, cluster, leader_service) (last_over_time(raftq_leader_service_spares{$release}[2m]))
  ) == 0
for: 10m
labels:
  severity: warning
annotations:
  summary: Leader Service {{ $labels.leader_service }} has no standby pod
  description: If the active pod fails, connections to the Service fail until another pod of the workload is Ready.
  runbook_url: docs/runbooks/RaftqLeaderServiceNoSpare.md
