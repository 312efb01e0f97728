alert: RaftqVersionSkew
expr: |
  count by (namespace, cluster) (count by (namespace, cluster, version) ($current(raftq_build_info{$release}))) > 1
for: 1h
labels:
  severity: info
annotations:
  summary: The raftq cluster {{ $labels.namespace }}/$name runs {{ $value }} different versions
  description: The members have run different versions of raftq for an hour. An upgrade is probably waiting for a pod
    that does not become Ready.
  runbook_url: docs/runbooks/RaftqVersionSkew.md
