alert: RaftqFrequentLeaderChanges
# A rollout changes the leader once or twice, so the threshold is higher if there were handovers and no change was due
# to a fault. The reasons cannot replace the counter, because an agent reports them only for the last 3 changes. A
# handover after a fault has the reason `transfer` too, but the previous leader reports its cause instead.
expr: |
  max by (namespace, cluster) (increase(raftq_leader_changes_total{$release}[15m])) >= 4
  unless on (namespace, cluster) (
    max by (namespace, cluster) (increase(raftq_leader_changes_total{$release}[15m])) < 15
    and on (namespace, cluster)
      time() - last_over_time(raftq_leader_change_timestamp_seconds{$release,reason="transfer"}[15m]) < 900
    unless on (namespace, cluster)
      time() - last_over_time(raftq_leader_change_timestamp_seconds{
        $release,reason!~"first|transfer|requested|shutdown|preference"
      }[15m]) < 900
  )
labels:
  severity: warning
annotations:
  summary: The leader of raftq cluster {{ $labels.namespace }}/$name keeps changing
  description: The leader changed {{ $value | printf "%.0f" }} times in the last 15 minutes. Each change can interrupt
    clients. Run `raftq history` to see the reasons.
  runbook_url: docs/runbooks/RaftqFrequentLeaderChanges.md
