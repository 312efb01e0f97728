alert: RaftqMemberDown
# Every member counts its own connections to the other voters, so a leader change does not reset the alert.
# The second part keeps the `for` timer running during the short runs of a crash loop. The kubelet waits up to 5 minutes
# between them, and ends its back-off after a run of 10 minutes. A rollout or three drains stay below the 30 samples,
# which are 15 minutes, and a single outage stays below the 3 losses, so its alert ends with it.
expr: |
  min by (namespace, cluster) ($current(raftq_members{$release,kind="connected"})) + 1
    < max by (namespace, cluster) ($current(raftq_members{$release,kind="voter"}))
  or
  min by (namespace, cluster) (
    raftq_members{$release,kind="connected"}
    and resets(raftq_members{$release,kind="connected"}[45m]) >= 3
    and changes(raftq_members{$release,kind="connected"}[10m]) > 0
    and ignoring (kind) count_over_time(
      (raftq_members{$release,kind="connected"} + 1 < ignoring (kind) raftq_members{$release,kind="voter"})[45m:30s]
    ) >= 30
  )
for: 10m
labels:
  severity: warning
annotations:
  summary: A voting member of raftq cluster {{ $labels.namespace }}/$name is unreachable
  description: For 10 minutes, at least one member has had no connection to one of the voters, or has kept losing it.
    Run `raftq status` to see which member is affected.
  runbook_url: docs/runbooks/RaftqMemberDown.md
