alert: RaftqNoLeaderEndpoint
# Counts samples instead of using `for`: a new leader that is Ready for a moment would restart `for`, and page again.
# A missing leader or label is left to RaftqNoLeader and RaftqLabelledLeadersNotOne, so that an outage pages once. The
# metric is outdated while the API does not answer. The `offset` gives a new installation five minutes to become Ready.
expr: |
  count_over_time(
    max by (namespace, cluster) (
      raftq_leader_endpoints{$release} == 0
      and on (namespace, pod) raftq_is_leader{$release} == 1
      and on (namespace, pod) raftq_labelled_leaders{$release} == 1
      and on (namespace, pod) time() - raftq_api_last_success_timestamp_seconds{$release} < 60
      and on (namespace, cluster) last_over_time(raftq_term{$release}[10m] offset 5m)
    )[3m:15s]
  ) > 4
labels:
  severity: critical
annotations:
  summary: Services that select the leader of {{ $labels.namespace }}/{{ $labels.cluster }} have no endpoint
  description: The pod with the leader label was not Ready for more than one of the last three minutes. New connections
    through these Services fail.
  runbook_url: docs/runbooks/RaftqNoLeaderEndpoint.md
