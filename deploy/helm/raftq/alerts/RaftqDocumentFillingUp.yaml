alert: RaftqDocumentFillingUp
expr: |
  max by (namespace, cluster) (
    $current(raftq_document_bytes{$release}) / $current(raftq_document_limit_bytes{$release})
  ) >= 0.8
for: 1m
labels:
  severity: warning
annotations:
  summary: The document of raftq cluster {{ $labels.namespace }}/$name is {{ $value | humanizePercentage }} full
  description: Writes that would take the replicated document beyond its size limit are rejected. Delete keys that you
    no longer need, or let them expire with the chart value expireKeys.
  runbook_url: docs/runbooks/RaftqDocumentFillingUp.md
