alert: RaftqCertificateExpiring
expr: |
  min by (namespace, cluster, certificate) (
    label_replace(raftq_certificate_expiry_timestamp_seconds{$release}, "certificate", "members", "", "")
    or
    label_replace(raftq_http_certificate_expiry_timestamp_seconds{$release}, "certificate", "http", "", "")
  ) - time() < 7 * 86400
for: 10m
labels:
  severity: warning
annotations:
  summary: A TLS certificate of raftq cluster {{ $labels.namespace }}/{{ $labels.cluster }} expires soon
  description: '{{ if eq $labels.certificate "http" }}The certificate of the HTTP API expires in
    {{ $value | humanizeDuration }}. After that, clients reject new connections, so singletons that use TLS
    stop.{{ else }}A member''s certificate expires in {{ $value | humanizeDuration }}. After that, the other members
    reject its new connections, so it cannot rejoin the cluster after a restart.{{ end }}'
  runbook_url: docs/runbooks/RaftqCertificateExpiring.md
