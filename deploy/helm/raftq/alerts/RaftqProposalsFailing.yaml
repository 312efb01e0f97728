alert: RaftqProposalsFailing
# Does not use raftq_proposals_total, because that metric also counts failures that clients cause, such as conditional
# writes whose condition is false.
expr: |
  sum by (namespace, cluster) (rate(raftq_http_requests_total{
    $release,route=~"/v1/(data|transactions).*",method!~"GET|HEAD",code=~"429|5.."
  }[5m]))
    > 0.05 * sum by (namespace, cluster) (rate(raftq_http_requests_total{
    $release,route=~"/v1/(data|transactions).*",method!~"GET|HEAD"
  }[5m]))
for: 5m
labels:
  severity: warning
annotations:
  summary: Writes to raftq cluster {{ $labels.namespace }}/$name are failing
  description: More than 5% of the write requests fail with HTTP status 429 or 5xx.
  runbook_url: docs/runbooks/RaftqProposalsFailing.md
