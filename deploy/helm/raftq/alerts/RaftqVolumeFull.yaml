alert: RaftqVolumeFull
expr: max by (namespace, cluster) ($current(raftq_volume_full{$release})) == 1
for: 1m
labels:
  severity: critical
annotations:
  summary: A volume of raftq cluster {{ $labels.namespace }}/$name is full
  description: The affected member can normally still vote, because it has a small reserve of disk space. If the voters
    that still have free space do not form a quorum, writes are rejected.
  runbook_url: docs/runbooks/RaftqVolumeFull.md
