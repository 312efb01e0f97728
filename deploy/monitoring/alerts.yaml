# Generated from deploy/helm/raftq for the release raftq in the namespace raftq. For another one:
#
#     deploy/monitoring/without_operator.py --release NAME --namespace NAMESPACE --output FOLDER
groups:
- name: raftq/raftq/raftq
  rules:
  - alert: RaftqApplicationHookFailing
    annotations:
      description: In 15 minutes {{ $value | printf "%.0f" }} calls failed. The application may not run where the
        leader is.
      runbook_url: docs/runbooks/RaftqApplicationHookFailing.md
      summary: Hooks of the application in {{ $labels.namespace }}/{{ $labels.cluster }} fail
    expr: |
      sum by (namespace, cluster) (increase(raftq_application_hooks_total{namespace="raftq",cluster="raftq",outcome="failed"}[15m])) >= 2
    labels:
      severity: warning
  - alert: RaftqCertificateExpiring
    annotations:
      description: It expires in {{ $value | humanizeDuration }}. Then members reject new connections from each
        other, and each restart takes one away.
      runbook_url: docs/runbooks/RaftqCertificateExpiring.md
      summary: A certificate of {{ $labels.namespace }}/{{ $labels.cluster }} expires soon
    expr: |
      min by (namespace, cluster) (raftq_certificate_expiry_timestamp_seconds{namespace="raftq",cluster="raftq"}) - time() < 7 * 86400
    for: 10m
    labels:
      severity: warning
  - alert: RaftqEventLoopStalls
    annotations:
      description: It does not run for a quarter of the election timeout, {{ $value | printf "%.0f" }} times a minute.
        A leader that stalls a little longer is replaced. Usually its CPU is throttled, or its memory swapped out.
      runbook_url: docs/runbooks/RaftqEventLoopStalls.md
      summary: An agent of {{ $labels.namespace }}/{{ $labels.cluster }} keeps stalling
    expr: 60 * max by (namespace, cluster) (rate(raftq_event_loop_stalls_total{namespace="raftq",cluster="raftq"}[5m]))
      >= 1
    for: 10m
    labels:
      severity: warning
  - alert: RaftqFrequentLeaderChanges
    annotations:
      description: It changed {{ $value | printf "%.0f" }} times in 15 minutes. Each change delays writes.
      runbook_url: docs/runbooks/RaftqFrequentLeaderChanges.md
      summary: The leader of {{ $labels.namespace }}/{{ $labels.cluster }} keeps changing
    expr: max by (namespace, cluster) (increase(raftq_leader_changes_total{namespace="raftq",cluster="raftq"}[15m]))
      >= 4
    labels:
      severity: warning
  - alert: RaftqKubernetesApiUnreachable
    annotations:
      description: Its last successful request was {{ $value | humanizeDuration }} ago. Elections and writes continue,
        but labels and routes do not follow a new leader.
      runbook_url: docs/runbooks/RaftqKubernetesApiUnreachable.md
      summary: A member of {{ $labels.namespace }}/{{ $labels.cluster }} does not reach the Kubernetes API
    expr: time() - min by (namespace, cluster) (raftq_api_last_success_timestamp_seconds{namespace="raftq",cluster="raftq"})
      > 120
    labels:
      severity: warning
  - alert: RaftqLabelPending
    annotations:
      description: The Kubernetes API does not answer or rejects the label, so the Service of the leader may lead
        to the previous one.
      runbook_url: docs/runbooks/RaftqLabelPending.md
      summary: The leader label of {{ $labels.namespace }}/{{ $labels.cluster }} is not written
    expr: max by (namespace, cluster) (raftq_label_pending{namespace="raftq",cluster="raftq"}) == 1
    for: 1m
    labels:
      severity: warning
  - alert: RaftqLabelledLeadersNotOne
    annotations:
      description: It must be exactly one. The Service of the leader leads nowhere, or also to a pod that does not
        lead.
      runbook_url: docs/runbooks/RaftqLabelledLeadersNotOne.md
      summary: '{{ $value }} pods of {{ $labels.namespace }}/{{ $labels.cluster }} have the leader label'
    expr: |
      max by (namespace, cluster) (
        raftq_labelled_leaders{namespace="raftq",cluster="raftq"} != 1
        and on (namespace, pod) raftq_is_leader{namespace="raftq",cluster="raftq"} == 1
        and on (namespace, pod) time() - raftq_api_last_success_timestamp_seconds{namespace="raftq",cluster="raftq"} < 60
      )
    for: 30s
    labels:
      severity: critical
  - alert: RaftqLeaderPodNotReady
    annotations:
      description: For more than one of the last three minutes, the leader's pod was not Ready or its application
        failed the health check. Leadership has not moved to a pod that stays healthy, and `raftq status` shows
        why.
      runbook_url: docs/runbooks/RaftqLeaderPodNotReady.md
      summary: The leader's pod of {{ $labels.namespace }}/{{ $labels.cluster }} is not ready
    expr: |
      count_over_time(
        max by (namespace, cluster) (
          (
            raftq_pod_ready{namespace="raftq",cluster="raftq"} == 0
            and on (namespace, pod) time() - raftq_api_last_success_timestamp_seconds{namespace="raftq",cluster="raftq"} < 60
            or raftq_application_healthy{namespace="raftq",cluster="raftq"} == 0
          )
          and on (namespace, pod) raftq_is_leader{namespace="raftq",cluster="raftq"} == 1
          and on (namespace, cluster) last_over_time(raftq_term{namespace="raftq",cluster="raftq"}[10m] offset 5m)
        )[3m:15s]
      ) > 4
    labels:
      severity: warning
  - alert: RaftqLeaderServiceFlapping
    annotations:
      description: It moved {{ $value | printf "%.0f" }} times in 15 minutes. Open connections stay with the previous
        pods.
      runbook_url: docs/runbooks/RaftqLeaderServiceFlapping.md
      summary: The leader Service {{ $labels.leader_service }} keeps moving from pod to pod
    expr: |
      sum by (namespace, cluster, leader_service) (increase(raftq_leader_service_changes_total{namespace="raftq",cluster="raftq"}[15m])) >= 4
    labels:
      severity: warning
  - alert: RaftqLeaderServiceNoLeader
    annotations:
      description: Its clients are refused. No pod of its workload works.
      runbook_url: docs/runbooks/RaftqLeaderServiceNoLeader.md
      summary: The leader Service {{ $labels.leader_service }} leads to no working pod
    expr: |
      (
        max by (namespace, cluster, leader_service) (raftq_leader_service_led{namespace="raftq",cluster="raftq"})
        or
        max by (namespace, cluster, leader_service) (last_over_time(raftq_leader_service_led{namespace="raftq",cluster="raftq"}[2m]))
      ) == 0
    for: 1m
    labels:
      severity: critical
  - alert: RaftqLeaderServiceNoSpare
    annotations:
      description: If the pod fails to which it leads, clients are refused until another one is ready.
      runbook_url: docs/runbooks/RaftqLeaderServiceNoSpare.md
      summary: No pod can take over the leader Service {{ $labels.leader_service }}
    expr: |
      (
        max by (namespace, cluster, leader_service) (raftq_leader_service_spares{namespace="raftq",cluster="raftq"})
        or
        max by (namespace, cluster, leader_service) (last_over_time(raftq_leader_service_spares{namespace="raftq",cluster="raftq"}[2m]))
      ) == 0
    for: 10m
    labels:
      severity: warning
  - alert: RaftqLeasesRunOut
    annotations:
      description: '{{ $value | printf "%.0f" }} times in a day, its next holder had to wait, because nothing proved
        the end of the last one.'
      runbook_url: docs/runbooks/RaftqLeasesRunOut.md
      summary: The Lease {{ $labels.lease }} mostly runs out instead of being released
    expr: |
      sum by (namespace, cluster, lease) (increase(raftq_leases_ran_out_total{namespace="raftq",cluster="raftq"}[1d])) > 2
      and
      sum by (namespace, cluster, lease) (increase(raftq_leases_ran_out_total{namespace="raftq",cluster="raftq"}[1d]))
      > sum by (namespace, cluster, lease) (increase(raftq_leases_released_total{namespace="raftq",cluster="raftq"}[1d]))
    labels:
      severity: info
  - alert: RaftqMemberDown
    annotations:
      description: For ten minutes at least one member has had no connection to another voter. `raftq status` names
        it.
      runbook_url: docs/runbooks/RaftqMemberDown.md
      summary: A voter of {{ $labels.namespace }}/{{ $labels.cluster }} is away
    expr: |
      min by (namespace, cluster) (raftq_members{namespace="raftq",cluster="raftq",kind="connected"}) + 1
        < max by (namespace, cluster) (raftq_members{namespace="raftq",cluster="raftq",kind="voter"})
    for: 10m
    labels:
      severity: warning
  - alert: RaftqMetricsAbsent
    annotations:
      description: Prometheus does not get the metrics of all members, so the other alerts may be wrong or silent.
      runbook_url: docs/runbooks/RaftqMetricsAbsent.md
      summary: Metrics of {{ $labels.namespace }}/{{ $labels.cluster }} are missing
    expr: |
      count by (namespace, cluster) (raftq_term{namespace="raftq",cluster="raftq"})
        < max by (namespace, cluster) (raftq_members{namespace="raftq",cluster="raftq",kind="connected"}) + 1
      or
      absent(raftq_term{namespace="raftq",cluster="raftq"})
    for: 10m
    labels:
      severity: warning
  - alert: RaftqNoFaultTolerance
    annotations:
      description: All is well now, but if one more voter fails, the quorum is lost and writes are rejected.
      runbook_url: docs/runbooks/RaftqNoFaultTolerance.md
      summary: '{{ $labels.namespace }}/{{ $labels.cluster }} tolerates no further failure'
    expr: min by (namespace, cluster) (last_over_time(raftq_tolerable_failures{namespace="raftq",cluster="raftq"}[2m]))
      == 0
    for: 10m
    labels:
      severity: warning
  - alert: RaftqNoLeader
    annotations:
      description: Writes are rejected, and the Service of the leader leads nowhere.
      runbook_url: docs/runbooks/RaftqNoLeader.md
      summary: '{{ $labels.namespace }}/{{ $labels.cluster }} has no leader'
    expr: |
      min by (namespace, cluster) (raftq_leaderless_seconds{namespace="raftq",cluster="raftq"}) > 10
      or
      absent(raftq_leaderless_seconds{namespace="raftq",cluster="raftq"})
    for: 30s
    labels:
      severity: critical
  - alert: RaftqNoLeaderEndpoint
    annotations:
      description: The pod with the leader label was not Ready for more than one of the last three minutes. New
        connections through these Services fail.
      runbook_url: docs/runbooks/RaftqNoLeaderEndpoint.md
      summary: Services that select the leader of {{ $labels.namespace }}/{{ $labels.cluster }} have no endpoint
    expr: |
      count_over_time(
        max by (namespace, cluster) (
          raftq_leader_endpoints{namespace="raftq",cluster="raftq"} == 0
          and on (namespace, pod) raftq_is_leader{namespace="raftq",cluster="raftq"} == 1
          and on (namespace, pod) raftq_labelled_leaders{namespace="raftq",cluster="raftq"} == 1
          and on (namespace, pod) time() - raftq_api_last_success_timestamp_seconds{namespace="raftq",cluster="raftq"} < 60
          and on (namespace, cluster) last_over_time(raftq_term{namespace="raftq",cluster="raftq"}[10m] offset 5m)
        )[3m:15s]
      ) > 4
    labels:
      severity: critical
  - alert: RaftqPausedTooLong
    annotations:
      description: Meanwhile the cluster promotes and removes no members, and leadership does not return to the
        preferred one.
      runbook_url: docs/runbooks/RaftqPausedTooLong.md
      summary: '{{ $labels.namespace }}/{{ $labels.cluster }} has been paused for two hours'
    expr: max by (namespace, cluster) (raftq_paused{namespace="raftq",cluster="raftq"}) == 1
    for: 2h
    labels:
      severity: info
  - alert: RaftqProgramNoSpare
    annotations:
      description: If its pod fails, the program runs again only when Kubernetes has started another pod.
      runbook_url: docs/runbooks/RaftqProgramNoSpare.md
      summary: No pod waits to run the program of the election {{ $labels.election }}
    expr: |
      (
        max by (namespace, cluster, election) (raftq_election_waiting{namespace="raftq",cluster="raftq"})
        or
        max by (namespace, cluster, election) (last_over_time(raftq_election_waiting{namespace="raftq",cluster="raftq"}[2m]))
      ) == 0
    for: 10m
    labels:
      severity: warning
  - alert: RaftqProgramNotRunning
    annotations:
      description: Its last pod is gone without a word, or no pod that waits can start it.
      runbook_url: docs/runbooks/RaftqProgramNotRunning.md
      summary: The program of the election {{ $labels.election }} runs nowhere
    expr: |
      (
        max by (namespace, cluster, election) (raftq_election_held{namespace="raftq",cluster="raftq"})
        or
        max by (namespace, cluster, election) (last_over_time(raftq_election_held{namespace="raftq",cluster="raftq"}[2m]))
      ) == 0
    for: 2m
    labels:
      severity: critical
  - alert: RaftqProposalsFailing
    annotations:
      description: More than one write in twenty fails for a reason that is not the client's.
      runbook_url: docs/runbooks/RaftqProposalsFailing.md
      summary: Writes to {{ $labels.namespace }}/{{ $labels.cluster }} fail
    expr: |
      sum by (namespace, cluster) (rate(raftq_http_requests_total{
        namespace="raftq",cluster="raftq",route=~"/v1/(data|transactions).*",method!~"GET|HEAD",code=~"429|5.."
      }[5m]))
        > 0.05 * sum by (namespace, cluster) (rate(raftq_http_requests_total{
        namespace="raftq",cluster="raftq",route=~"/v1/(data|transactions).*",method!~"GET|HEAD"
      }[5m]))
    for: 5m
    labels:
      severity: warning
  - alert: RaftqQuorumLost
    annotations:
      description: Fewer than a majority of the voters are connected, so there can be no leader. Nothing is lost,
        and writes continue when enough members are back.
      runbook_url: docs/runbooks/RaftqQuorumLost.md
      summary: '{{ $labels.namespace }}/{{ $labels.cluster }} has lost its quorum'
    expr: |
      min by (namespace, cluster) (raftq_leaderless_seconds{namespace="raftq",cluster="raftq"}) > 0
      and
      2 * (min by (namespace, cluster) (raftq_members{namespace="raftq",cluster="raftq",kind="connected"}) + 1)
        <= max by (namespace, cluster) (raftq_members{namespace="raftq",cluster="raftq",kind="voter"})
    for: 1m
    labels:
      severity: critical
  - alert: RaftqSlowDisk
    annotations:
      description: One in a hundred takes {{ $value | humanizeDuration }} or longer, more than a tenth of the election
        timeout. Clients' writes wait for the disks of a quorum, and elections take longer.
      runbook_url: docs/runbooks/RaftqSlowDisk.md
      summary: Writes to the disks of {{ $labels.namespace }}/{{ $labels.cluster }} are slow
    expr: |
      histogram_quantile(0.99, sum by (namespace, cluster, le) (rate(raftq_persist_seconds_bucket{namespace="raftq",cluster="raftq"}[5m])))
        > 0.1 * min by (namespace, cluster) (raftq_minimum_election_timeout_seconds{namespace="raftq",cluster="raftq"})
    for: 10m
    labels:
      severity: warning
  - alert: RaftqSlowNetwork
    annotations:
      description: A member answers after {{ $value | humanizeDuration }}, nearly the time between two heartbeats.
        If it gets much slower, members start elections although the leader is well.
      runbook_url: docs/runbooks/RaftqSlowNetwork.md
      summary: Heartbeats of {{ $labels.namespace }}/{{ $labels.cluster }} are slow
    expr: |
      max by (namespace, cluster) (avg_over_time(raftq_heartbeat_rtt_seconds{namespace="raftq",cluster="raftq"}[5m]))
        > 0.8 * min by (namespace, cluster) (raftq_heartbeat_interval_seconds{namespace="raftq",cluster="raftq"})
    for: 10m
    labels:
      severity: warning
  - alert: RaftqVersionSkew
    annotations:
      description: An upgrade has not ended after an hour. It may wait for a pod that does not become ready.
      runbook_url: docs/runbooks/RaftqVersionSkew.md
      summary: '{{ $labels.namespace }}/{{ $labels.cluster }} runs {{ $value }} releases'
    expr: |
      count by (namespace, cluster) (count by (namespace, cluster, version) (raftq_build_info{namespace="raftq",cluster="raftq"})) > 1
    for: 1h
    labels:
      severity: info
  - alert: RaftqVolumeFillingUp
    annotations:
      description: It is, if it fills as fast as in the last two hours. When the volumes of a quorum are full, writes
        are rejected.
      runbook_url: docs/runbooks/RaftqVolumeFillingUp.md
      summary: A volume of {{ $labels.namespace }}/{{ $labels.cluster }} will be full within four hours
    expr: min by (namespace, cluster) (predict_linear(raftq_volume_bytes{namespace="raftq",cluster="raftq",kind="free"}[2h],
      4 * 3600)) < 0
    for: 15m
    labels:
      severity: warning
  - alert: RaftqVolumeFull
    annotations:
      description: Its member still votes, on a small reserve. When the volumes of a quorum are full, writes are
        rejected.
      runbook_url: docs/runbooks/RaftqVolumeFull.md
      summary: A volume of {{ $labels.namespace }}/{{ $labels.cluster }} is full
    expr: max by (namespace, cluster) (raftq_volume_full{namespace="raftq",cluster="raftq"}) == 1
    for: 1m
    labels:
      severity: critical
