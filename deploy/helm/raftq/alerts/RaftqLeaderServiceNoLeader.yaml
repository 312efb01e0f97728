alert: RaftqLeaderServiceNoLeader
# Only the Raft leader exports this metric. `last_over_time` fills the gap during a Raft election, which would otherwise
# reset the `for` timer.
expr: |
  (
    max by (namespace, cluster, leader_service) ($current(raftq_leader_service_led{$release}))
    or
    max by (namespace, cluster, leader_service) (last_over_time(raftq_leader_service_led{$release}[2m]))
  ) == 0
for: 1m
labels:
  severity: critical
annotations:
  summary: Leader Service {{ $labels.leader_service }} does not route to a healthy pod
  description: Connections to the Service may fail. For example, its workload has no healthy pod that can become active,
    or the Service is misconfigured. Run `raftq services` to see the cause.
  runbook_url: docs/runbooks/RaftqLeaderServiceNoLeader.md
