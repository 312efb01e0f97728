alert: RaftqEventLoopStalls
# The expression is the number of stalls per minute.
expr: 60 * max by (namespace, cluster) (rate(raftq_event_loop_stalls_total{$release}[5m])) >= 1
for: 10m
labels:
  severity: warning
annotations:
  summary: An agent of raftq cluster {{ $labels.namespace }}/$name keeps stalling
  description: The agent's event loop stalls {{ $value | printf "%.0f" }} times per minute for more than 25% of the
    minimum election timeout. A leader that stalls for a whole election timeout is replaced. The usual causes are CPU
    throttling and swapping.
  runbook_url: docs/runbooks/RaftqEventLoopStalls.md
