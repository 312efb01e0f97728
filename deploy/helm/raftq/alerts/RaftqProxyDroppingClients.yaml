alert: RaftqProxyDroppingClients
# Counts the minutes in which clients were dropped, not the clients. A failover may drop many clients at once, and a
# lasting fault may drop only a few.
#
# A minute counts if a counter is above 0 and has changed. Unlike `increase`, this includes the first value of a new
# series. `last_over_time` bridges failed scrapes, after which an old value would otherwise look new.
#
# A minute does not count if an alert for a missing leader was firing, so that an outage pages only once. A proxy
# has no label `cluster` unless the monitoring system sets one, so `label_replace` adds it.
expr: |
  count_over_time(
    (
      label_replace(
        count by (namespace, cluster, port, reason) (
          last_over_time(raftq_proxy_failures_total{$proxies}[10m]) > 0
            unless last_over_time(raftq_proxy_failures_total{$proxies}[10m])
              == last_over_time(raftq_proxy_failures_total{$proxies}[10m] offset 1m)
        ),
        "cluster", "$name", "cluster", ""
      )
      unless on (namespace, cluster)
        last_over_time(ALERTS{$release,alertname=~"RaftqNoLeader|RaftqNoLeaderEndpoint",alertstate="firing"}[2m])
    )[15m:1m]
  ) >= 5
labels:
  severity: critical
annotations:
  summary: The proxy of raftq cluster {{ $labels.namespace }}/$name drops clients
  description: In at least 5 of the last 15 minutes, a proxy dropped connections for the application's port
    {{ $labels.port }}. The reason is {{ $labels.reason }}.
  runbook_url: docs/runbooks/RaftqProxyDroppingClients.md
