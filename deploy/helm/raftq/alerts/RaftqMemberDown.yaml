alert: RaftqMemberDown
# Every member counts its own connections to the other voters, so a leader change does not reset the alert.
expr: |
  min by (namespace, cluster) ($current(raftq_members{$release,kind="connected"})) + 1
    < max by (namespace, cluster) ($current(raftq_members{$release,kind="voter"}))
for: 10m
labels:
  severity: warning
annotations:
  summary: A voting member of raftq cluster {{ $labels.namespace }}/$name is unreachable
  description: For 10 minutes, at least one member has had no connection to one of the voters. Run `raftq status` to see
    which member is affected.
  runbook_url: docs/runbooks/RaftqMemberDown.md
