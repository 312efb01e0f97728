alert: RaftqCertificateExpiring
expr: |
  min by (namespace, cluster) (raftq_certificate_expiry_timestamp_seconds{$release}) - time() < 7 * 86400
for: 10m
labels:
  severity: warning
annotations:
  summary: A TLS certificate of raftq cluster {{ $labels.namespace }}/{{ $labels.cluster }} expires soon
  description: A member's certificate expires in {{ $value | humanizeDuration }}. After that, the other members reject
    its new connections, so it cannot rejoin the cluster after a restart.
  runbook_url: docs/runbooks/RaftqCertificateExpiring.md
