alert: RaftqNoLeaderEndpoint
# Either the leader sees no Ready pod with the label, or none of its followers sees one. Only members that reach the
# Kubernetes API count, because the others cannot know the current state of the pods. RaftqNoLeader and
# RaftqLabelledLeadersNotOne cover a missing leader or label, so that an outage pages only once.
#
# Counts samples instead of using `for`, because a new leader that is briefly Ready would reset the `for` timer and page
# again. The `offset` gives a new installation 5 minutes to become Ready.
expr: |
  count_over_time(
    (
      (
        min by (namespace, cluster) (
          raftq_leader_endpoints{$release}
          and $current(raftq_is_leader{$release}) == 1
          and time() - raftq_api_last_success_timestamp_seconds{$release} < 60
        ) == 0
        or
        max by (namespace, cluster) (
          raftq_leader_endpoints{$release}
          and $current(raftq_is_leader{$release}) == 0
          and raftq_leaderless_seconds{$release} == 0
          and time() - raftq_api_last_success_timestamp_seconds{$release} < 60
        ) == 0
      )
      and on (namespace, cluster) last_over_time(raftq_term{$release}[10m] offset 5m)
      unless on (namespace, cluster) (
        raftq_labelled_leaders{$release} != 1
        and $current(raftq_is_leader{$release}) == 1
        and time() - raftq_api_last_success_timestamp_seconds{$release} < 60
      )
    )[3m:15s]
  ) > 4
labels:
  severity: critical
annotations:
  summary: The raftq cluster {{ $labels.namespace }}/$name has no Ready leader
  description: For more than 1 of the last 3 minutes, no Ready pod had the leader label. Services that select the
    label either refuse new connections, or route them to a pod that is not Ready.
  runbook_url: docs/runbooks/RaftqNoLeaderEndpoint.md
