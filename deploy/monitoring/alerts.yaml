# Generated from deploy/helm/raftq for the Helm release raftq in the namespace raftq. For another release, run:
#
#     deploy/monitoring/without_operator.py --release NAME --namespace NAMESPACE --values FILE --output FOLDER
groups:
- name: raftq/raftq/raftq
  rules:
  - alert: RaftqApplicationHookFailing
    annotations:
      description: Hooks that start or stop the application failed {{ $value | printf "%.0f" }} times in the last
        15 minutes. The application may not be running in the leader's pod.
      runbook_url: docs/runbooks/RaftqApplicationHookFailing.md
      summary: Application hooks are failing in raftq cluster {{ $labels.namespace }}/raftq
    expr: |
      (
        sum by (namespace, cluster) (increase(raftq_application_hooks_total{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",outcome="failed"}[15m])) >= 2
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqCertificateExpiring
    annotations:
      description: '{{ if eq $labels.certificate "http" }}The certificate of the HTTP API{{ else }}A member''s certificate{{
        end }}, or one of its CAs, {{ if lt $value 0.0 }}has expired{{ else }}expires in {{ $value | humanizeDuration
        }}{{ end }}. {{ if eq $labels.certificate "http" }}Clients reject an expired certificate on new connections,
        so traffic through the proxy will stop, and so may singletons that use TLS.{{ else }}The other members reject
        an expired certificate on new connections, so the member cannot rejoin the cluster after a restart.{{ end
        }}'
      runbook_url: docs/runbooks/RaftqCertificateExpiring.md
      summary: A TLS certificate of raftq cluster {{ $labels.namespace }}/raftq {{ if lt $value 0.0 }}has expired{{
        else }}expires soon{{ end }}
    expr: |
      (
        min by (namespace, cluster, certificate) (
          label_replace((raftq_certificate_expiry_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_certificate_expiry_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_certificate_expiry_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150), "certificate", "members", "", "")
          or
          label_replace((raftq_http_certificate_expiry_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_http_certificate_expiry_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_http_certificate_expiry_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150), "certificate", "http", "", "")
        ) - time() < 7 * 86400
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 10m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqDirectRouteEmpty
    annotations:
      description: For 2 minutes, the leader has been unable to keep its address in the EndpointSlices of the Service
        NAME-leader-direct, or that Service has been deleted. New connections to it fail or reach another pod. Run
        `raftq doctor` to find the cause.
      runbook_url: docs/runbooks/RaftqDirectRouteEmpty.md
      summary: The direct route of raftq cluster {{ $labels.namespace }}/raftq does not reach the leader
    expr: |
      (
        (
          (
            max by (namespace, cluster) ((raftq_direct_route_endpoints{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_direct_route_endpoints{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_direct_route_endpoints{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150))
            or
            max by (namespace, cluster) (last_over_time(raftq_direct_route_endpoints{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[2m]))
          ) == 0
          or
          max by (namespace, cluster) ((raftq_condition{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_condition{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_condition{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150) == 40)
        )
        unless on (namespace, cluster) (ALERTS{
          namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",alertname=~"RaftqNoLeader|RaftqLabelledLeadersNotOne|RaftqNoLeaderEndpoint",alertstate="firing"
        } and (topk without (instance, raftq_cluster) (1, timestamp(ALERTS{
          namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",alertname=~"RaftqNoLeader|RaftqLabelledLeadersNotOne|RaftqNoLeaderEndpoint",alertstate="firing"
        })) or timestamp(ALERTS{
          namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",alertname=~"RaftqNoLeader|RaftqLabelledLeadersNotOne|RaftqNoLeaderEndpoint",alertstate="firing"
        ,pod=""})) > time() - 150)
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 2m
    labels:
      raftq_cluster: raftq
      severity: critical
  - alert: RaftqDocumentFillingUp
    annotations:
      description: Writes that would take the replicated document beyond its size limit are rejected. Delete keys
        that you no longer need, or let them expire with the chart value expireKeys.
      runbook_url: docs/runbooks/RaftqDocumentFillingUp.md
      summary: The document of raftq cluster {{ $labels.namespace }}/raftq is {{ $value | humanizePercentage }}
        full
    expr: |
      (
        max by (namespace, cluster) (
          (raftq_document_bytes{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_document_bytes{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_document_bytes{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150) / (raftq_document_limit_bytes{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_document_limit_bytes{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_document_limit_bytes{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150)
        ) >= 0.8
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 1m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqEventLoopStalls
    annotations:
      description: The agent's event loop stalls {{ $value | printf "%.0f" }} times per minute for more than 25%
        of the minimum election timeout. A leader that stalls for a whole election timeout is replaced. The usual
        causes are CPU throttling and swapping.
      runbook_url: docs/runbooks/RaftqEventLoopStalls.md
      summary: An agent of raftq cluster {{ $labels.namespace }}/raftq keeps stalling
    expr: |
      (
        60 * max by (namespace, cluster) (rate(raftq_event_loop_stalls_total{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[5m])) >= 1
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 10m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqFrequentLeaderChanges
    annotations:
      description: The leader changed {{ $value | printf "%.0f" }} times in the last 15 minutes. Each change can
        interrupt clients. Run `raftq history` to see the reasons.
      runbook_url: docs/runbooks/RaftqFrequentLeaderChanges.md
      summary: The leader of raftq cluster {{ $labels.namespace }}/raftq keeps changing
    expr: |
      (
        max by (namespace, cluster) (
          increase(raftq_leader_changes_total{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[15m])
          or count by (namespace, cluster) (count by (namespace, cluster, term) (
            time() - last_over_time(raftq_leader_change_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",reason!="first"}[15m]) < 900
          ))
        ) >= 4
        unless on (namespace, cluster) (
          max by (namespace, cluster) (
            increase(raftq_leader_changes_total{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[15m])
            or count by (namespace, cluster) (count by (namespace, cluster, term) (
              time() - last_over_time(raftq_leader_change_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",reason!="first"}[15m]) < 900
            ))
          ) < 15
          and on (namespace, cluster)
            time() - last_over_time(raftq_leader_change_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",reason="transfer"}[15m]) < 900
          unless on (namespace, cluster)
            time() - last_over_time(raftq_leader_change_timestamp_seconds{
              namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",reason!~"first|transfer|requested|shutdown|preference"
            }[15m]) < 900
          unless on (namespace, cluster)
            count by (namespace, cluster) (count by (namespace, cluster, term) (
              time() - last_over_time(raftq_leader_change_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",reason!="first"}[2h]) < 7200
            )) >= 20
        )
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqKubernetesApiUnreachable
    annotations:
      description: The member has made no successful request to the Kubernetes API for {{ $value | humanizeDuration
        }}. Raft elections and writes continue, but while this member is the leader, it cannot update the leader
        label or the Services.
      runbook_url: docs/runbooks/RaftqKubernetesApiUnreachable.md
      summary: A member of raftq cluster {{ $labels.namespace }}/raftq cannot use the Kubernetes API
    expr: |
      (
        max by (namespace, cluster) (
          timestamp(raftq_api_last_success_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})
            - (raftq_api_last_success_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_api_last_success_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_api_last_success_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150)
        ) > 120
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqLabelPending
    annotations:
      description: An agent has been unable to confirm that the labels match the current leader, usually because
        the Kubernetes API is not responding or is rejecting its requests. Services that select the leader label
        may not follow the current leader.
      runbook_url: docs/runbooks/RaftqLabelPending.md
      summary: The role labels of raftq cluster {{ $labels.namespace }}/raftq cannot be updated
    expr: |
      (
        max by (namespace, cluster) ((raftq_label_pending{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_label_pending{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_label_pending{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150)) == 1
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 1m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqLabelledLeadersNotOne
    annotations:
      description: Exactly one pod should have the leader label. Services that select the label may have no endpoint,
        or send some of their traffic to a follower.
      runbook_url: docs/runbooks/RaftqLabelledLeadersNotOne.md
      summary: '{{ $value }} pods of raftq cluster {{ $labels.namespace }}/raftq have the leader label'
    expr: |
      (
        max by (namespace, cluster) (
          raftq_labelled_leaders{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} != 1
          and (raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150) == 1
          and time() - raftq_api_last_success_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} < 60
        )
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 30s
    labels:
      raftq_cluster: raftq
      severity: critical
  - alert: RaftqLeaderPodNotReady
    annotations:
      description: For more than 1 of the last 3 minutes, the leader's pod was not Ready or its application was
        unhealthy. Leadership has not moved to a pod that stays healthy. Run `raftq status` to see why.
      runbook_url: docs/runbooks/RaftqLeaderPodNotReady.md
      summary: The leader's pod of raftq cluster {{ $labels.namespace }}/raftq is not ready
    expr: |
      (
        count_over_time(
          max by (namespace, cluster) (
            (
              raftq_pod_ready{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} == 0
              and time() - raftq_api_last_success_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} < 60
              or raftq_application_healthy{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} == 0
            )
            and (raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150) == 1
            and on (namespace, cluster) last_over_time(raftq_term{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[10m] offset 5m)
          )[3m:15s]
        ) > 4
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqLeaderServiceFlapping
    annotations:
      description: The Service switched to another pod {{ $value | printf "%.0f" }} times in the last 15 minutes.
        Each time, open connections stay on the previous pod.
      runbook_url: docs/runbooks/RaftqLeaderServiceFlapping.md
      summary: Leader Service {{ $labels.leader_service }} keeps switching between pods
    expr: |
      (
        sum by (namespace, cluster, leader_service) (increase(raftq_leader_service_changes_total{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[15m])) >= 4
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqLeaderServiceNoLeader
    annotations:
      description: Connections to the Service may fail. For example, its workload has no healthy pod that can become
        active, or the Service is misconfigured. Run `raftq services` to see the cause.
      runbook_url: docs/runbooks/RaftqLeaderServiceNoLeader.md
      summary: Leader Service {{ $labels.leader_service }} does not route to a healthy pod
    expr: |
      (
        (
          max by (namespace, cluster, leader_service) ((raftq_leader_service_led{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_leader_service_led{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_leader_service_led{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150))
          or
          max by (namespace, cluster, leader_service) (last_over_time(raftq_leader_service_led{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[2m]))
        ) == 0
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 1m
    labels:
      raftq_cluster: raftq
      severity: critical
  - alert: RaftqLeaderServiceNoSpare
    annotations:
      description: If the active pod fails, connections to the Service fail until another pod of the workload is
        Ready.
      runbook_url: docs/runbooks/RaftqLeaderServiceNoSpare.md
      summary: Leader Service {{ $labels.leader_service }} has no standby pod
    expr: |
      (
        (
          max by (namespace, cluster, leader_service) ((raftq_leader_service_spares{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_leader_service_spares{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_leader_service_spares{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150))
          or
          max by (namespace, cluster, leader_service) (last_over_time(raftq_leader_service_spares{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[2m]))
        ) == 0
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 10m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqLeasesRunOut
    annotations:
      description: The Lease expired {{ $value | printf "%.0f" }} times in the last 24 hours, so the next holder
        had to wait. Usually, the agents could not prove that the previous holder had exited. Run `raftq leases`
        to see the last cause.
      runbook_url: docs/runbooks/RaftqLeasesRunOut.md
      summary: Kubernetes Lease {{ $labels.lease }} usually expires before raftq can release it
    expr: |
      (
        sum by (namespace, cluster, lease) (increase(raftq_leases_ran_out_total{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[1d])) > 2.5
        and
        sum by (namespace, cluster, lease) (increase(raftq_leases_ran_out_total{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[1d]))
        > sum by (namespace, cluster, lease) (increase(raftq_leases_released_total{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[1d]))
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    labels:
      raftq_cluster: raftq
      severity: info
  - alert: RaftqLimitReached
    annotations:
      description: '{{ with $labels.limited_namespace }}The namespace {{ . }}{{ else }}A client{{ end }} has reached
        the limit {{ $labels.limit }}, and the agents refuse {{ $value | printf "%.2f" }} requests per second. The
        singletons concerned may be unable to start or fail over.'
      runbook_url: docs/runbooks/RaftqLimitReached.md
      summary: The raftq cluster {{ $labels.namespace }}/raftq refuses requests because of a limit
    expr: |
      (
        sum by (namespace, cluster, limit, limited_namespace) (rate(raftq_limit_refusals_total{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[2m])) > 0
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 5m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqMemberDown
    annotations:
      description: For 10 minutes, at least one member has had no connection to one of the voters, or has kept losing
        it. Run `raftq status` to see which member is affected.
      runbook_url: docs/runbooks/RaftqMemberDown.md
      summary: A voting member of raftq cluster {{ $labels.namespace }}/raftq is unreachable
    expr: |
      (
        min by (namespace, cluster) ((raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected"})) or timestamp(raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected",pod=""})) > time() - 150)) + 1
          < max by (namespace, cluster) ((raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="voter"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="voter"})) or timestamp(raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="voter",pod=""})) > time() - 150))
        or
        min by (namespace, cluster) (
          raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected"}
          and resets(raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected"}[45m]) >= 3
          and changes(raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected"}[10m]) > 0
          and ignoring (kind) count_over_time(
            (raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected"} + 1 < ignoring (kind) raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="voter"})[45m:30s]
          ) >= 30
        )
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 10m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqMetricsAbsent
    annotations:
      description: Prometheus cannot scrape some or all of the members, so the other raftq alerts may fire wrongly
        or fail to fire.
      runbook_url: docs/runbooks/RaftqMetricsAbsent.md
      summary: Metrics of raftq cluster {{ $labels.namespace }}/raftq are missing
    expr: |
      (
        count by (namespace, cluster) ((raftq_term{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_term{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_term{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150))
          < max by (namespace, cluster) ((raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected"})) or timestamp(raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected",pod=""})) > time() - 150)) + 1
        or
        (
          absent(raftq_term{namespace="raftq",cluster="raftq"}) unless on () (raftq_term{namespace="raftq",raftq_cluster="raftq"} or raftq_term{namespace="raftq",exported_cluster="raftq"})
        ) unless on () kube_statefulset_replicas{namespace="raftq",statefulset="raftq"} == 0
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 10m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqNoFaultTolerance
    annotations:
      description: The cluster has a quorum, but needs every remaining voter for it. If one more voter fails, the
        cluster loses its leader and rejects writes.
      runbook_url: docs/runbooks/RaftqNoFaultTolerance.md
      summary: The raftq cluster {{ $labels.namespace }}/raftq cannot tolerate another failure
    expr: |
      (
        min by (namespace, cluster) (last_over_time(raftq_tolerable_failures{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[2m])) == 0
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 10m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqNoLeader
    annotations:
      description: Prometheus cannot scrape any member, or none of those that it scrapes has a leader. Without a
        leader, writes are rejected. Services that select the leader label have no endpoint, unless the former leader
        still holds the label (`labelHoldSeconds`).
      runbook_url: docs/runbooks/RaftqNoLeader.md
      summary: The raftq cluster {{ $labels.namespace }}/raftq has no leader
    expr: |
      (
        min by (namespace, cluster) ((raftq_leaderless_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_leaderless_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_leaderless_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150)) > 10
        or
        (
          absent(raftq_leaderless_seconds{namespace="raftq",cluster="raftq"}) unless on () (raftq_leaderless_seconds{namespace="raftq",raftq_cluster="raftq"} or raftq_leaderless_seconds{namespace="raftq",exported_cluster="raftq"})
          or
          max by (namespace, cluster) (timestamp(raftq_leaderless_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) + 75
            < scalar(max(timestamp(up{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} offset 1m)))
        ) unless on () kube_statefulset_replicas{namespace="raftq",statefulset="raftq"} == 0
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 30s
    labels:
      raftq_cluster: raftq
      severity: critical
  - alert: RaftqNoLeaderEndpoint
    annotations:
      description: For more than 1 of the last 3 minutes, no Ready pod had the leader label. Services that select
        the label either refuse new connections, or route them to a pod that is not Ready.
      runbook_url: docs/runbooks/RaftqNoLeaderEndpoint.md
      summary: The raftq cluster {{ $labels.namespace }}/raftq has no Ready leader
    expr: |
      (
        count_over_time(
          (
            (
              min by (namespace, cluster) (
                raftq_leader_endpoints{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}
                and (raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150) == 1
                and time() - raftq_api_last_success_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} < 60
              ) == 0
              or
              max by (namespace, cluster) (
                raftq_leader_endpoints{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}
                and (raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150) == 0
                and raftq_leaderless_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} == 0
                and time() - raftq_api_last_success_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} < 60
              ) == 0
            )
            and on (namespace, cluster) last_over_time(raftq_term{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[10m] offset 5m)
            unless on (namespace, cluster) (
              raftq_labelled_leaders{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} != 1
              and (raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150) == 1
              and time() - raftq_api_last_success_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} < 60
            )
          )[3m:15s]
        ) > 4
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    labels:
      raftq_cluster: raftq
      severity: critical
  - alert: RaftqNoReadyStandby
    annotations:
      description: For 10 minutes, no follower that may lead has had a steadily Ready pod and a healthy application.
        If the leader's pod fails or is evicted, no healthy pod can take over its traffic.
      runbook_url: docs/runbooks/RaftqNoReadyStandby.md
      summary: The raftq cluster {{ $labels.namespace }}/raftq has no Ready standby pod
    expr: |
      (
        max by (namespace, cluster) (
          (
            raftq_application_healthy{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} == 0
            or
            (
              min_over_time(raftq_pod_ready{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[10m])
              and resets(raftq_pod_ready{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[45m]) >= 3
              and count_over_time((raftq_pod_ready{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} == 0)[45m:30s]) >= 30
              or raftq_pod_ready{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}
            )
            and raftq_pod_ready{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}
            and time() - raftq_api_last_success_timestamp_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} < 60
          )
          and (raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod!~""} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod!~""})) or timestamp(raftq_is_leader{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod!~"",pod=""})) > time() - 150) == 0
        ) == 0
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 10m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqPausedTooLong
    annotations:
      description: While the cluster is paused, it does not automatically promote or remove members, and does not
        move leadership to a healthier or preferred member. Run `raftq resume` if the maintenance is over.
      runbook_url: docs/runbooks/RaftqPausedTooLong.md
      summary: The raftq cluster {{ $labels.namespace }}/raftq has been paused for 2 hours
    expr: |
      (
        max by (namespace, cluster) ((raftq_paused{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_paused{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_paused{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150)) == 1
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 2h
    labels:
      raftq_cluster: raftq
      severity: info
  - alert: RaftqProgramNoSpare
    annotations:
      description: If the singleton's pod fails, the singleton is down until Kubernetes has restarted or replaced
        that pod.
      runbook_url: docs/runbooks/RaftqProgramNoSpare.md
      summary: Singleton {{ $labels.election }} has no standby pod
    expr: |
      (
        (
          max by (namespace, cluster, election) ((raftq_election_waiting{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_election_waiting{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_election_waiting{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150))
          or
          max by (namespace, cluster, election) (last_over_time(raftq_election_waiting{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[2m]))
        ) == 0
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 10m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqProgramNotRunning
    annotations:
      description: No pod is running the singleton, it keeps crashing, or the agents have lost contact with the
        pod that ran it and no standby has taken over. Run `raftq elections`, and check the singleton's pods.
      runbook_url: docs/runbooks/RaftqProgramNotRunning.md
      summary: Singleton {{ $labels.election }} is not running, or has lost contact with the agents
    expr: |
      (
        (
          max by (namespace, cluster, election) ((raftq_election_held{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_election_held{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_election_held{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150))
          or
          max by (namespace, cluster, election) (last_over_time(raftq_election_held{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[2m]))
        ) == 0
        or
        min by (namespace, cluster, election) (min_over_time(raftq_election_held{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[3m])) == 0
          and sum by (namespace, cluster, election) (increase(raftq_election_failures_total{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[20m])) > 2.5
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 2m
    labels:
      raftq_cluster: raftq
      severity: critical
  - alert: RaftqProposalsFailing
    annotations:
      description: More than 5% of the write requests fail with HTTP status 429 or 5xx.
      runbook_url: docs/runbooks/RaftqProposalsFailing.md
      summary: Writes to raftq cluster {{ $labels.namespace }}/raftq are failing
    expr: |
      (
        sum by (namespace, cluster) (rate(raftq_http_requests_total{
          namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",route=~"/v1/(data|transactions).*",method!~"GET|HEAD",code=~"429|5.."
        }[5m]))
          > 0.05 * sum by (namespace, cluster) (rate(raftq_http_requests_total{
          namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",route=~"/v1/(data|transactions).*",method!~"GET|HEAD"
        }[5m]))
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 5m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqProxyDroppingClients
    annotations:
      description: In at least 5 of the last 15 minutes, a proxy dropped connections for the application's port
        {{ $labels.port }}. The reason is {{ $labels.reason }}.
      runbook_url: docs/runbooks/RaftqProxyDroppingClients.md
      summary: The proxy of raftq cluster {{ $labels.namespace }}/raftq drops clients
    expr: |
      (
        count_over_time(
          (
            label_replace(
              count by (namespace, cluster, port, reason) (
                last_over_time(raftq_proxy_failures_total{namespace="raftq",proxy_cluster="raftq"}[10m]) > 0
                  unless last_over_time(raftq_proxy_failures_total{namespace="raftq",proxy_cluster="raftq"}[10m])
                    == last_over_time(raftq_proxy_failures_total{namespace="raftq",proxy_cluster="raftq"}[10m] offset 1m)
              ),
              "cluster", "raftq", "cluster", ""
            )
            unless on (namespace, cluster)
              last_over_time(ALERTS{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",alertname=~"RaftqNoLeader|RaftqNoLeaderEndpoint",alertstate="firing"}[2m])
          )[15m:1m]
        ) >= 5
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    labels:
      raftq_cluster: raftq
      severity: critical
  - alert: RaftqQuorumLost
    annotations:
      description: There is no leader, and at least one member cannot reach a majority of the voters. Writes resume
        when a majority is connected again. Do not delete any volume, because it may hold the only copy of committed
        data.
      runbook_url: docs/runbooks/RaftqQuorumLost.md
      summary: The raftq cluster {{ $labels.namespace }}/raftq has lost its quorum
    expr: |
      (
        min by (namespace, cluster) ((raftq_leaderless_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_leaderless_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_leaderless_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150)) > 0
        and
        2 * (min by (namespace, cluster) ((raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected"})) or timestamp(raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="connected",pod=""})) > time() - 150)) + 1)
          <= max by (namespace, cluster) ((raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="voter"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="voter"})) or timestamp(raftq_members{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="voter",pod=""})) > time() - 150))
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 1m
    labels:
      raftq_cluster: raftq
      severity: critical
  - alert: RaftqSlowDisk
    annotations:
      description: '{{ if $labels.pod }}The disk of {{ $labels.pod }} has stalled for {{ $value | humanizeDuration
        }}, so this member cannot store writes or vote.{{ else }}The 99th percentile of the disk write latency is
        {{ $value | humanizeDuration }}, which is more than 10% of the minimum election timeout. Slow disks delay
        client writes and Raft elections.{{ end }}'
      runbook_url: docs/runbooks/RaftqSlowDisk.md
      summary: Disk writes of raftq cluster {{ $labels.namespace }}/raftq are slow
    expr: |
      (
        histogram_quantile(0.99, sum by (namespace, cluster, le) (rate(raftq_persist_seconds_bucket{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[5m])))
          > 0.1 * min by (namespace, cluster) ((raftq_minimum_election_timeout_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_minimum_election_timeout_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_minimum_election_timeout_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150))
        or max by (namespace, cluster, pod) ((raftq_slow_sync_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_slow_sync_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_slow_sync_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150)) >= 10
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 10m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqSlowNetwork
    annotations:
      description: A member takes {{ $value | humanizeDuration }} on average to answer a heartbeat, which is more
        than 80% of the heartbeat interval. If the delay grows much further, members may start elections although
        the leader is healthy.
      runbook_url: docs/runbooks/RaftqSlowNetwork.md
      summary: Heartbeats in raftq cluster {{ $labels.namespace }}/raftq are slow
    expr: |
      (
        max by (namespace, cluster) (avg_over_time(raftq_heartbeat_rtt_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"}[5m]))
          > 0.8 * min by (namespace, cluster) ((raftq_heartbeat_interval_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_heartbeat_interval_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_heartbeat_interval_seconds{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150))
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 10m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqVersionSkew
    annotations:
      description: The members have run different versions of raftq for an hour. An upgrade is probably waiting
        for a pod that does not become Ready.
      runbook_url: docs/runbooks/RaftqVersionSkew.md
      summary: The raftq cluster {{ $labels.namespace }}/raftq runs {{ $value }} different versions
    expr: |
      (
        count by (namespace, cluster) (count by (namespace, cluster, version) ((raftq_build_info{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_build_info{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_build_info{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150))) > 1
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 1h
    labels:
      raftq_cluster: raftq
      severity: info
  - alert: RaftqVolumeFillingUp
    annotations:
      description: The prediction is based on the free space in the last 2 hours. If the voters that still have
        free space do not form a quorum, writes are rejected.
      runbook_url: docs/runbooks/RaftqVolumeFillingUp.md
      summary: A volume of raftq cluster {{ $labels.namespace }}/raftq is predicted to be full within 4 hours
    expr: |
      (
        min by (namespace, cluster) (
          predict_linear(raftq_volume_bytes{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="free"}[2h], 0)
          + deriv(raftq_volume_bytes{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="free"}[2h]) * 4 * 3600
            * count_over_time(last_over_time(raftq_volume_bytes{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="free"}[5m])[2h:1m]) / 120
          and last_over_time(raftq_volume_bytes{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",kind="free"}[5m])
        ) < 0
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 15m
    labels:
      raftq_cluster: raftq
      severity: warning
  - alert: RaftqVolumeFull
    annotations:
      description: The affected member can normally still vote, because it has a small reserve of disk space. If
        the voters that still have free space do not form a quorum, writes are rejected.
      runbook_url: docs/runbooks/RaftqVolumeFull.md
      summary: A volume of raftq cluster {{ $labels.namespace }}/raftq is full
    expr: |
      (
        max by (namespace, cluster) ((raftq_volume_full{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"} and (topk without (instance, raftq_cluster) (1, timestamp(raftq_volume_full{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|"})) or timestamp(raftq_volume_full{namespace="raftq",raftq_cluster=~"raftq|",exported_cluster=~"raftq|",pod=""})) > time() - 150)) == 1
      )
      and on (cluster) (
        label_replace(vector(1), "cluster", "raftq", "", "")
        or last_over_time(raftq_term{namespace="raftq",raftq_cluster="raftq"}[1h])
        or last_over_time(raftq_term{namespace="raftq",exported_cluster="raftq"}[1h])
      )
    for: 1m
    labels:
      raftq_cluster: raftq
      severity: critical
- name: raftq/raftq/raftq/installed
  rules:
  - record: raftq:alerts:installed
    expr: vector(1)
    labels:
      cluster: raftq
      namespace: raftq
      raftq_cluster: raftq
