alert: RaftqSlowNetwork
# Only the Raft leader exports this metric. `avg_over_time` fills the gap during a Raft election, which would otherwise
# reset the `for` timer.
expr: |
  max by (namespace, cluster) (avg_over_time(raftq_heartbeat_rtt_seconds{$release}[5m]))
    > 0.8 * min by (namespace, cluster) ($current(raftq_heartbeat_interval_seconds{$release}))
for: 10m
labels:
  severity: warning
annotations:
  summary: Heartbeats in raftq cluster {{ $labels.namespace }}/$name are slow
  description: A member takes {{ $value | humanizeDuration }} on average to answer a heartbeat, which is more than 80%
    of the heartbeat interval. If the delay grows much further, members may start elections although the leader is
    healthy.
  runbook_url: docs/runbooks/RaftqSlowNetwork.md
