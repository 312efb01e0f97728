alert: RaftqVolumeFillingUp
# The trend of a replaced pod counts only for 5 more minutes, until the new pod has a trend of its own.
expr: |
  min by (namespace, cluster) (
    predict_linear(raftq_volume_bytes{$release,kind="free"}[2h], 4 * 3600)
    and last_over_time(raftq_volume_bytes{$release,kind="free"}[5m])
  ) < 0
for: 15m
labels:
  severity: warning
annotations:
  summary: A volume of raftq cluster {{ $labels.namespace }}/$name is predicted to be full within 4
    hours
  description: The prediction is based on the free space in the last 2 hours. If the voters that still have free space
    do not form a quorum, writes are rejected.
  runbook_url: docs/runbooks/RaftqVolumeFillingUp.md
