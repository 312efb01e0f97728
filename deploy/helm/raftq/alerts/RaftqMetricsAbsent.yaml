alert: RaftqMetricsAbsent
# Fires if the members see more voters than Prometheus scrapes, or if Prometheus scrapes no member at all.
# kube-state-metrics, if it is installed, shows that the cluster was stopped on purpose.
expr: |
  count by (namespace, cluster) ($current(raftq_term{$release}))
    < max by (namespace, cluster) ($current(raftq_members{$release,kind="connected"})) + 1
  or
  (
    $absent(raftq_term)
  ) unless on () kube_statefulset_replicas{$statefulset} == 0
for: 10m
labels:
  severity: warning
annotations:
  summary: Metrics of raftq cluster {{ $labels.namespace }}/$name are missing
  description: Prometheus cannot scrape some or all of the members, so the other raftq alerts may fire wrongly or fail
    to fire.
  runbook_url: docs/runbooks/RaftqMetricsAbsent.md
