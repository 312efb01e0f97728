alert: RaftqNoLeaderEndpoint
# Counts samples instead of using `for`, because a new leader that is briefly Ready would reset the `for` timer and page
# again. RaftqNoLeader and RaftqLabelledLeadersNotOne cover a missing leader or label, so that an outage pages only
# once. The metric is ignored while the Kubernetes API is unavailable, because it is then out of date. The `offset`
# gives a new installation 5 minutes to become Ready.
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
  summary: Services that select the leader of raftq cluster {{ $labels.namespace }}/{{ $labels.cluster }} have no
    endpoint
  description: The pod with the leader label was not Ready for more than 1 of the last 3 minutes. New connections to
    Services that select the label fail.
  runbook_url: docs/runbooks/RaftqNoLeaderEndpoint.md
