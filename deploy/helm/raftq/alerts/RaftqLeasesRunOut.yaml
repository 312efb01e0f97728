alert: RaftqLeasesRunOut
# Sums over all agents, because each one counts only while it is the Raft leader. `increase` extrapolates, so two
# expiries can count as slightly more than 2.
expr: |
  sum by (namespace, cluster, lease) (increase(raftq_leases_ran_out_total{$release}[1d])) > 2.5
  and
  sum by (namespace, cluster, lease) (increase(raftq_leases_ran_out_total{$release}[1d]))
  > sum by (namespace, cluster, lease) (increase(raftq_leases_released_total{$release}[1d]))
labels:
  severity: info
annotations:
  summary: Kubernetes Lease {{ $labels.lease }} usually expires before raftq can release it
  description: The Lease expired {{ $value | printf "%.0f" }} times in the last 24 hours, so the next holder had to
    wait. Usually, the agents could not prove that the previous holder had exited. Run `raftq leases` to see the last
    cause.
  runbook_url: docs/runbooks/RaftqLeasesRunOut.md
