alert: RaftqPausedTooLong
expr: max by (namespace, cluster) ($current(raftq_paused{$release})) == 1
for: 2h
labels:
  severity: info
annotations:
  summary: The raftq cluster {{ $labels.namespace }}/$name has been paused for 2 hours
  description: While the cluster is paused, it does not automatically promote or remove members, and does not move
    leadership to a healthier or preferred member. Run `raftq resume` if the maintenance is over.
  runbook_url: docs/runbooks/RaftqPausedTooLong.md
