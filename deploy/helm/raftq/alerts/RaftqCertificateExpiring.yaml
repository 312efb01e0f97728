alert: RaftqCertificateExpiring
expr: |
  min by (namespace, cluster, certificate) (
    label_replace($current(raftq_certificate_expiry_timestamp_seconds{$release}), "certificate", "members", "", "")
    or
    label_replace($current(raftq_http_certificate_expiry_timestamp_seconds{$release}), "certificate", "http", "", "")
  ) - time() < 7 * 86400
for: 10m
labels:
  severity: warning
annotations:
  summary: A TLS certificate of raftq cluster {{ $labels.namespace }}/$name {{ if lt $value 0.0 }}has
    expired{{ else }}expires soon{{ end }}
  description: '{{ if eq $labels.certificate "http" }}The certificate of the HTTP API{{ else }}A member''s certificate{{
    end }}, or one of its CAs,
    {{ if lt $value 0.0 }}has expired{{ else }}expires in {{ $value | humanizeDuration }}{{ end }}. {{ if eq
    $labels.certificate "http" }}Clients reject an expired certificate on new connections, so traffic through the
    proxy will stop, and so may singletons that use TLS.{{ else }}The other members reject an expired certificate on new
    connections, so the member cannot rejoin the cluster after a restart.{{ end }}'
  runbook_url: docs/runbooks/RaftqCertificateExpiring.md
