{{/* The notes on the user's containers. */}}

{{/* Render the warnings in NOTES.txt about values with which the application endangers the raftq cluster. */}}
{{- define "raftq.applicationNotes" -}}
{{- $containers := include "raftq.applicationContainers" . | fromJsonArray -}}
{{- if and $containers .Values.podDisruptionBudget.enabled (eq "AlwaysAllow" (include "raftq.evictionPolicy" .)) (ge (include "raftq.replicas" . | int) 3) }}

WARNING: The eviction policy is AlwaysAllow, so node drains can evict the quorum while the application is unready in
some pods. To protect the quorum, set
`unhealthyPodEvictionPolicy: IfHealthyBudget` under `podDisruptionBudget` (docs/operations.md#maintain-nodes).
{{- end }}
{{- $declared := list -}}
{{- range include "raftq.applicationPorts" . | fromJsonArray -}}
{{- $declared = append $declared (int .number) -}}
{{- end -}}
{{- $routed := list -}}
{{- range .Values.routes }}
{{- $routed = append $routed (int .target) -}}
{{- /* Containers need not declare their ports, so a missing one is suspicious only if they declare others. */ -}}
{{- if and (not (has (int .target) $declared)) (or $declared (not $containers)) }}

WARNING: The entry {{ .given }} of leaderPorts leads to port {{ int .target }}, which no application
container declares. If nothing listens there, connections fail although the pods are Ready.
{{- end }}
{{- end }}
{{- range .Values.proxy.ports }}
{{- if not (has (int .targetPort) (concat $declared $routed)) }}

WARNING: The proxy's port {{ .name }} forwards to port {{ int .targetPort }}, which no application container declares. If nothing
listens there, connections fail although the pods are Ready. Check its targetPort in proxy.ports.
{{- end }}
{{- end }}
{{- range $container := $containers }}
{{- range .volumeMounts }}
{{- if and (eq .name "data") (not .readOnly) }}

WARNING: The container {{ $container.name }} mounts the agent's volume `data` at {{ .mountPath }}. That volume holds the Raft log and the
credentials, and the agent fails if the application fills or damages it. Give the application a volume with another name
(docs/route-to-leader.md#give-the-application-a-volume).
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/*
Render the warning in NOTES.txt about routed containers without a readiness probe. If no container declares a routed
port, any of them may serve it, so one probe is enough.
*/}}
{{- define "raftq.probeNotes" -}}
{{- $targets := list -}}
{{- range .Values.routes }}{{ $targets = append $targets (toString (int .target)) }}{{ end -}}
{{- range concat .Values.proxy.ports (.Values.service.extraPorts | default list) -}}
{{- $targets = append $targets (.targetPort | default .port | include "raftq.text") -}}
{{- end -}}
{{- $routed := list -}}
{{- range include "raftq.applicationPorts" . | fromJsonArray -}}
{{- if or (has .name $targets) (has (toString (int .number)) $targets) -}}
{{- $routed = append $routed .container -}}
{{- end -}}
{{- end -}}
{{- $unprobed := list -}}
{{- $containers := include "raftq.applicationContainers" . | fromJsonArray -}}
{{- range $containers -}}
{{- if and (not .readinessProbe) (or (not $routed) (has .name $routed)) -}}
{{- $unprobed = append $unprobed .name -}}
{{- end -}}
{{- end -}}
{{- $hasRoute := or $targets (include "raftq.leaderAddresses" .) -}}
{{- $isRouted := or $routed (and $hasRoute (eq (len $unprobed) (len $containers))) -}}
{{- if and $unprobed $isRouted (include "raftq.followsReadiness" .) (not .Values.applicationHealthCheck) }}

WARNING: These containers get the leader's traffic, but have no readinessProbe: {{ join ", " $unprobed }}.
raftq notices when such a container exits. It cannot see that the application hangs, returns errors or is still
starting, and then leaves the traffic there. Add a probe that sends a real request. A TCP probe is not enough, because a
frozen application still accepts connections.
{{- end }}
{{- end -}}

{{/* Render the part of NOTES.txt about the users and restrictions that the values do not show. */}}
{{- define "raftq.userNotes" -}}
{{- with include "raftq.restrictedContainers" . | fromJsonArray }}

NOTE: The chart adds `runAsNonRoot: true` to these containers, so each needs a runAsUser or an image with a numeric,
non-root user: {{ join ", " . }}.
{{- end }}
{{- with include "raftq.keptContainers" . | fromJsonArray }}

NOTE: These containers keep the user 65532, which may own their files:
{{ join ", " . }}.
A new installation would use the user of their image. To keep 65532 there too, set runAsUser and runAsGroup in each
container's securityContext. To use the image's user now, set `runAsUser: null` under `podSecurityContext`.
{{- end }}
{{- end -}}

{{/* Render the warning in NOTES.txt for containers that need a preStop hook which the chart cannot add. */}}
{{- define "raftq.drainNotes" -}}
{{- $names := include "raftq.containersToDrain" . | fromJsonArray -}}
{{- if and $names (not (include "raftq.addsDrainHook" .)) }}

WARNING: Kubernetes {{ .Capabilities.KubeVersion.Version }} does not support the preStop action `sleep` by default. Requests may fail during
rollouts, because these containers stop before traffic has left their pod: {{ join ", " $names }}.
Until you upgrade to Kubernetes 1.30, add this hook to each of these containers:
  lifecycle: {preStop: {exec: {command: [sleep, "{{ int .Values.drainSeconds }}"]}}}
If an image has no `sleep` command, make the application keep serving for {{ int .Values.drainSeconds }} s after SIGTERM. Either delay counts
against terminationGracePeriodSeconds, which is {{ include "raftq.gracePeriodSeconds" . }}.
{{- end }}
{{- end -}}
