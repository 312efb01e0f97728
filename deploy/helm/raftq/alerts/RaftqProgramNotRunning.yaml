alert: RaftqProgramNotRunning
# Only the Raft leader exports this metric. `last_over_time` fills the gap during a Raft election, which would otherwise
# reset the `for` timer.
expr: |
  (
    max by (namespace, cluster, election) (raftq_election_held{$release})
    or
    max by (namespace, cluster, election) (last_over_time(raftq_election_held{$release}[2m]))
  ) == 0
for: 2m
labels:
  severity: critical
annotations:
  summary: Singleton {{ $labels.election }} is not running, or has lost contact with the agents
  description: No pod is running the singleton, or the agents have lost contact with the pod that ran it and no standby
    has taken over. Run `raftq elections` to see the cause.
  runbook_url: docs/runbooks/RaftqProgramNotRunning.md
