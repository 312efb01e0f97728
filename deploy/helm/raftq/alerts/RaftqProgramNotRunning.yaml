alert: RaftqProgramNotRunning
# Only the Raft leader exports this metric. `last_over_time` fills the gap during a Raft election, which would otherwise
# reset the `for` timer. So would the brief runs of a singleton that keeps crashing, which the second part covers.
expr: |
  (
    max by (namespace, cluster, election) ($current(raftq_election_held{$release}))
    or
    max by (namespace, cluster, election) (last_over_time(raftq_election_held{$release}[2m]))
  ) == 0
  or
  min by (namespace, cluster, election) (min_over_time(raftq_election_held{$release}[3m])) == 0
    and sum by (namespace, cluster, election) (increase(raftq_election_failures_total{$release}[20m])) > 2.5
for: 2m
labels:
  severity: critical
annotations:
  summary: Singleton {{ $labels.election }} is not running, or has lost contact with the agents
  description: No pod is running the singleton, it keeps crashing, or the agents have lost contact with the pod that ran
    it and no standby has taken over. Run `raftq elections`, and check the singleton's pods.
  runbook_url: docs/runbooks/RaftqProgramNotRunning.md
