alert: RaftqFrequentLeaderChanges
# A rollout changes the leader once or twice, so the threshold is higher if there were handovers and no change was due
# to a fault. The reasons cannot replace the counter, because an agent reports them only for the last 3 changes. A
# handover after a fault has the reason `transfer` too, but the previous leader reports its cause instead.
# The counter starts anew in each pod, so the reported terms are counted too. The last condition is for endless rollouts
# of pods that start slowly.
expr: |
  max by (namespace, cluster) (
    increase(raftq_leader_changes_total{$release}[15m])
    or count by (namespace, cluster) (count by (namespace, cluster, term) (
      time() - last_over_time(raftq_leader_change_timestamp_seconds{$release,reason!="first"}[15m]) < 900
    ))
  ) >= 4
  unless on (namespace, cluster) (
    max by (namespace, cluster) (
      increase(raftq_leader_changes_total{$release}[15m])
      or count by (namespace, cluster) (count by (namespace, cluster, term) (
        time() - last_over_time(raftq_leader_change_timestamp_seconds{$release,reason!="first"}[15m]) < 900
      ))
    ) < 15
    and on (namespace, cluster)
      time() - last_over_time(raftq_leader_change_timestamp_seconds{$release,reason="transfer"}[15m]) < 900
    unless on (namespace, cluster)
      time() - last_over_time(raftq_leader_change_timestamp_seconds{
        $release,reason!~"first|transfer|requested|shutdown|preference"
      }[15m]) < 900
    unless on (namespace, cluster)
      count by (namespace, cluster) (count by (namespace, cluster, term) (
        time() - last_over_time(raftq_leader_change_timestamp_seconds{$release,reason!="first"}[2h]) < 7200
      )) >= 20
  )
labels:
  severity: warning
annotations:
  summary: The leader of raftq cluster {{ $labels.namespace }}/$name keeps changing
  description: The leader changed {{ $value | printf "%.0f" }} times in the last 15 minutes. Each change can interrupt
    clients. Run `raftq history` to see the reasons.
  runbook_url: docs/runbooks/RaftqFrequentLeaderChanges.md
