alert: RaftqVolumeFillingUp
expr: min by (namespace, cluster) (predict_linear(raftq_volume_bytes{$release,kind="free"}[2h], 4 * 3600)) < 0
for: 15m
labels:
  severity: warning
annotations:
  summary: A volume of raftq cluster {{ $labels.namespace }}/{{ $labels.cluster }} is predicted to be full within 4
    hours
  description: The prediction is based on the free space in the last 2 hours. If the voters that still have free space
    do not form a quorum, writes are rejected.
  runbook_url: docs/runbooks/RaftqVolumeFillingUp.md
