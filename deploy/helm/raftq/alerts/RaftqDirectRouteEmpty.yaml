alert: RaftqDirectRouteEmpty
# Only the leader exports this metric, and only if the direct route is enabled. `last_over_time` fills the gap during an
# election, which would otherwise reset the `for` timer. The condition 40 also covers the address of another
# pod, and a deleted Service.
#
# The three other alerts fire sooner for an outage of all routes, which should page only once. The expression reads
# their state instead of repeating their conditions, so that this alert still fires if they are excluded.
expr: |
  (
    (
      max by (namespace, cluster) ($current(raftq_direct_route_endpoints{$release}))
      or
      max by (namespace, cluster) (last_over_time(raftq_direct_route_endpoints{$release}[2m]))
    ) == 0
    or
    max by (namespace, cluster) ($current(raftq_condition{$release}) == 40)
  )
  unless on (namespace, cluster) $current(ALERTS{
    $release,alertname=~"RaftqNoLeader|RaftqLabelledLeadersNotOne|RaftqNoLeaderEndpoint",alertstate="firing"
  })
for: 2m
labels:
  severity: critical
annotations:
  summary: The direct route of raftq cluster {{ $labels.namespace }}/$name does not reach the leader
  description: For 2 minutes, the leader has been unable to keep its address in the EndpointSlices of the Service
    NAME-leader-direct, or that Service has been deleted. New connections to it fail or reach another pod. Run
    `raftq doctor` to find the cause.
  runbook_url: docs/runbooks/RaftqDirectRouteEmpty.md
