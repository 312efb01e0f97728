{{/*
The user's application in the agents' pods. It consists of extraContainers and of the native sidecars, which are the
extraInitContainers with `restartPolicy: Always`.
*/}}

{{/* Return the containers of the application as a JSON list. */}}
{{- define "raftq.applicationContainers" -}}
{{- $containers := .Values.extraContainers | default list -}}
{{- range .Values.extraInitContainers -}}
{{- if eq "Always" (.restartPolicy | default "") }}{{ $containers = append $containers . }}{{ end -}}
{{- end -}}
{{- toJson $containers -}}
{{- end -}}

{{/* Return the ports that the application declares, as a JSON list of {container, name, number, protocol}. */}}
{{- define "raftq.applicationPorts" -}}
{{- $ports := list -}}
{{- range $container := include "raftq.applicationContainers" . | fromJsonArray -}}
{{- range .ports -}}
{{- $port := dict "container" $container.name "name" (.name | default "") "number" (int .containerPort) -}}
{{- $ports = append $ports (set $port "protocol" (.protocol | default "TCP")) -}}
{{- end -}}
{{- end -}}
{{- toJson $ports -}}
{{- end -}}

{{/*
Return "true" if the agent starts and stops the application, or else nothing. This mirrors `ApplicationOptions.is_enabled`
in features/application/options.py. If the chart cannot know the value of a setting (`valueFrom` or `$(VARIABLE)`), a hook counts as
set, and the mode counts as `auto`.
*/}}
{{- define "raftq.agentStartsApplication" -}}
{{- $settings := include "raftq.givenSettings" . | fromJson -}}
{{- $hasHook := false -}}
{{- range $name, $value := pick $settings "application_exec" "application_webhook" "application_file" "application_watchdog" -}}
{{- if ne (toJson $value) `""` }}{{ $hasHook = true }}{{ end -}}
{{- end -}}
{{- if hasKey $settings "application_status_source" -}}
{{- if ne "hook" ($settings.application_status_source | default "" | lower) }}{{ $hasHook = true }}{{ end -}}
{{- end -}}
{{- $mode := $settings.application_mode | default "auto" | lower -}}
{{- if and (ne $mode "off") (or $hasHook (has $mode (list "exclusive" "fenced"))) }}true{{ end -}}
{{- end -}}

{{/*
Return the names of the containers that need a preStop hook, as a JSON list. Without a hook they get SIGTERM while
kube-proxy still sends them new connections. An application that the agent starts needs none, because the agent stops it
before it transfers leadership.
*/}}
{{- define "raftq.containersToDrain" -}}
{{- $names := list -}}
{{- if and (int .Values.drainSeconds) (not (include "raftq.agentStartsApplication" .)) -}}
{{- range include "raftq.applicationContainers" . | fromJsonArray -}}
{{- if not (.lifecycle).preStop }}{{ $names = append $names .name }}{{ end -}}
{{- end -}}
{{- end -}}
{{- toJson $names -}}
{{- end -}}

{{/*
Return "true" if the chart adds a preStop hook, or else nothing. Kubernetes enables the hook action `sleep` by default
from version 1.30.
*/}}
{{- define "raftq.addsDrainHook" -}}
{{- if and (include "raftq.containersToDrain" . | fromJsonArray) (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}true{{ end -}}
{{- end -}}

{{/* Render the user's containers, and add the preStop hook and runAsNonRoot. Arguments: context, containers. */}}
{{- define "raftq.userContainers" -}}
{{- $root := index . 0 -}}
{{- $containers := deepCopy (index . 1) -}}
{{- if include "raftq.addsDrainHook" $root -}}
{{- $names := include "raftq.containersToDrain" $root | fromJsonArray -}}
{{- $hook := dict "sleep" (dict "seconds" (int $root.Values.drainSeconds)) -}}
{{- range $containers -}}
{{- if has .name $names }}{{ $_ := set . "lifecycle" (set (.lifecycle | default dict) "preStop" $hook) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $restricted := include "raftq.restrictedContainers" $root | fromJsonArray -}}
{{- range $containers -}}
{{- if has .name $restricted }}{{ $_ := set .securityContext "runAsNonRoot" true }}{{ end -}}
{{- end -}}
{{- include "raftq.containers" $containers -}}
{{- end -}}

{{/*
Render the agent's environment variables for the chart values that concern the application. A variable is omitted if its
chart value has the default, so that the agent's own default applies.
*/}}
{{- define "raftq.applicationEnvironment" -}}
{{- if kindIs "bool" .Values.followPodReadiness -}}
{{- include "raftq.variableUnlessGiven" (list . "follow_pod_readiness" (ternary "on" "off" .Values.followPodReadiness)) -}}
{{- end -}}
{{- $tolerance := .Values.applicationHealthCheckToleranceSeconds -}}
{{- if not (kindIs "invalid" $tolerance) -}}
{{- /* `--set` passes a fraction as a string, whose range the schema cannot check. */ -}}
{{- if or (lt (float64 $tolerance) 0.1) (gt (float64 $tolerance) 3600.0) -}}
{{- fail (printf "applicationHealthCheckToleranceSeconds %v is out of range: set a number from 0.1 to 3600, or null for the default of 30" $tolerance) -}}
{{- end -}}
{{- include "raftq.variableUnlessGiven" (list . "application_unhealthy_after_ms" (round (mulf $tolerance 1000) 0 | int64)) -}}
{{- end -}}
{{- if ne (include "raftq.drainMilliseconds" .) (include "raftq.defaultDrainMilliseconds" .) -}}
{{- include "raftq.variableUnlessGiven" (list . "endpoint_settle_ms" (include "raftq.drainMilliseconds" .)) -}}
{{- end -}}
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

{{/*
Return the eviction policy for pods that are not Ready. If the pods contain an application, such a pod can still be a
voter that the quorum needs.
*/}}
{{- define "raftq.evictionPolicy" -}}
{{- $given := .Values.podDisruptionBudget.unhealthyPodEvictionPolicy -}}
{{- $default := include "raftq.applicationContainers" . | fromJsonArray | empty | ternary "AlwaysAllow" "IfHealthyBudget" -}}
{{- kindIs "invalid" $given | ternary $default $given -}}
{{- end -}}

{{/* Render the warnings in NOTES.txt about values with which the application endangers the raftq cluster. */}}
{{- define "raftq.applicationNotes" -}}
{{- $containers := include "raftq.applicationContainers" . | fromJsonArray -}}
{{- if and $containers .Values.podDisruptionBudget.enabled (eq "AlwaysAllow" (include "raftq.evictionPolicy" .)) (ge (include "raftq.replicas" . | int) 3) }}

WARNING: The eviction policy is AlwaysAllow, so node drains can evict the quorum while the application is unready in
some pods. `--reuse-values` keeps this default of earlier charts. To protect the quorum, set
podDisruptionBudget.unhealthyPodEvictionPolicy=IfHealthyBudget (docs/operations.md#maintain-nodes).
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
(docs/install.md#give-the-application-a-volume).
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

{{/* Return "true" if the leadership leaves a pod that is not Ready, or else nothing. */}}
{{- define "raftq.followsReadiness" -}}
{{- $follows := get (dict "true" "on" "false" "off") (toString .Values.followPodReadiness) | default "auto" -}}
{{- $follows = include "raftq.setting" (list . "follow_pod_readiness" $follows) | lower -}}
{{- $isOffByDefault := and (eq $follows "auto") (include "raftq.agentStartsApplication" .) -}}
{{- if not (or (eq $follows "off") $isOffByDefault) }}true{{ end -}}
{{- end -}}
