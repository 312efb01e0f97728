alert: RaftqVolumeFillingUp
# A prediction for 4 hours needs 2 hours of history. With less history, the rule looks ahead only twice as far as it can
# look back. Otherwise, a single image pull onto a shared disk would look like a trend in a new pod's first minutes.
#
# The trend of a replaced pod counts only for 5 more minutes, until the new pod has a trend of its own.
expr: |
  min by (namespace, cluster) (
    predict_linear(raftq_volume_bytes{$release,kind="free"}[2h], 0)
    + deriv(raftq_volume_bytes{$release,kind="free"}[2h]) * 4 * 3600
      * count_over_time(last_over_time(raftq_volume_bytes{$release,kind="free"}[5m])[2h:1m]) / 120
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
