alert: RaftqNoFaultTolerance
# Only the Raft leader exports this metric. `last_over_time` fills the gap during a Raft election, which would otherwise
# reset the `for` timer.
expr: min by (namespace, cluster) (last_over_time(raftq_tolerable_failures{$release}[2m])) == 0
for: 10m
labels:
  severity: warning
annotations:
  summary: The raftq cluster {{ $labels.namespace }}/$name cannot tolerate another failure
  description: The cluster has a quorum, but needs every remaining voter for it. If one more voter fails, the cluster
    loses its leader and rejects writes.
  runbook_url: docs/runbooks/RaftqNoFaultTolerance.md
