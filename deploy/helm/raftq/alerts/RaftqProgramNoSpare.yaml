alert: RaftqProgramNoSpare
# Only the Raft leader exports this metric. `last_over_time` fills the gap during a Raft election, which would otherwise
# reset the `for` timer.
expr: |
  (
    max by (namespace, cluster, election) ($current(raftq_election_waiting{$release}))
    or
    max by (namespace, cluster, election) (last_over_time(raftq_election_waiting{$release}[2m]))
  ) == 0
for: 10m
labels:
  severity: warning
annotations:
  summary: Singleton {{ $labels.election }} has no standby pod
  description: If the singleton's pod fails, the singleton is down until Kubernetes has restarted or replaced that pod.
  runbook_url: docs/runbooks/RaftqProgramNoSpare.md
