alert: RaftqQuorumLost
# `connected` counts only the other voters, so the expression adds 1. The first condition prevents a single isolated
# member from firing the alert.
expr: |
  min by (namespace, cluster) (raftq_leaderless_seconds{$release}) > 0
  and
  2 * (min by (namespace, cluster) (raftq_members{$release,kind="connected"}) + 1)
    <= max by (namespace, cluster) (raftq_members{$release,kind="voter"})
for: 1m
labels:
  severity: critical
annotations:
  summary: The raftq cluster {{ $labels.namespace }}/{{ $labels.cluster }} has lost its quorum
  description: The connected voters are not a majority, so they cannot elect a leader. Committed data is safe, and
    writes resume when enough members have returned.
  runbook_url: docs/runbooks/RaftqQuorumLost.md
