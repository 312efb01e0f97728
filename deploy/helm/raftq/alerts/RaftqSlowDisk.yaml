alert: RaftqSlowDisk
# A write that never finishes does not appear in the histogram.
expr: |
  histogram_quantile(0.99, sum by (namespace, cluster, le) (rate(raftq_persist_seconds_bucket{$release}[5m])))
    > 0.1 * min by (namespace, cluster) ($current(raftq_minimum_election_timeout_seconds{$release}))
  or max by (namespace, cluster, pod) ($current(raftq_slow_sync_seconds{$release})) >= 10
for: 10m
labels:
  severity: warning
annotations:
  summary: Disk writes of raftq cluster {{ $labels.namespace }}/$name are slow
  description: >-
    {{ if $labels.pod }}The disk of {{ $labels.pod }} has stalled for {{ $value | humanizeDuration }}, so this member
    cannot store writes or vote.{{ else }}The 99th percentile of the disk write latency is
    {{ $value | humanizeDuration }}, which is more than 10% of the minimum election timeout. Slow disks delay client
    writes and Raft elections.{{ end }}
  runbook_url: docs/runbooks/RaftqSlowDisk.md
