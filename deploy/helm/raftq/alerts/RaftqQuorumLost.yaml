alert: RaftqQuorumLost
# `connected` counts only the other voters, so the expression adds 1. The first condition prevents a single isolated
# member from firing the alert.
expr: |
  min by (namespace, cluster) ($current(raftq_leaderless_seconds{$release})) > 0
  and
  2 * (min by (namespace, cluster) ($current(raftq_members{$release,kind="connected"})) + 1)
    <= max by (namespace, cluster) ($current(raftq_members{$release,kind="voter"}))
for: 1m
labels:
  severity: critical
annotations:
  summary: The raftq cluster {{ $labels.namespace }}/$name has lost its quorum
  description: There is no leader, and at least one member cannot reach a majority of the voters. Writes resume when a
    majority is connected again. Do not delete any volume, because it may hold the only copy of committed data.
  runbook_url: docs/runbooks/RaftqQuorumLost.md
