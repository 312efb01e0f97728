alert: RaftqNoLeader
# Uses the minimum over all members, because a single isolated member also reports that it has no leader. `absent`
# covers the case that no pod is scraped, which includes the time before the first scrape of a new installation.
#
# `absent` needs 5 minutes to notice pods that vanished while Prometheus was down. The comparison of timestamps notices
# them sooner if the namespace has other targets, such as replacements that do not answer: a minute ago, Prometheus was
# scraping and had already missed the members. A comparison with the current time would page whenever scraping pauses.
#
# kube-state-metrics, if it is installed, shows that the cluster was stopped on purpose.
expr: |
  min by (namespace, cluster) ($current(raftq_leaderless_seconds{$release})) > 10
  or
  (
    $absent(raftq_leaderless_seconds)
    or
    max by (namespace, cluster) (timestamp(raftq_leaderless_seconds{$release})) + 75
      < scalar(max(timestamp(up{$release} offset 1m)))
  ) unless on () kube_statefulset_replicas{$statefulset} == 0
for: 30s
labels:
  severity: critical
annotations:
  summary: The raftq cluster {{ $labels.namespace }}/$name has no leader
  description: Prometheus cannot scrape any member, or none of those that it scrapes has a leader. Without a leader,
    writes are rejected. Services that select the leader label have no endpoint, unless the former leader still holds
    the label (`labelHoldSeconds`).
  runbook_url: docs/runbooks/RaftqNoLeader.md
