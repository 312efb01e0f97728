{{/* The notes on the addresses of the application, and on who can reach them. */}}

{{/*
Return the addresses at which the values expose an application on the leader, each on a new line with the name of its
port. They come from leaderPorts and service.extraPorts, and from the Services in extraObjects that select the leader
label.
*/}}
{{- define "raftq.leaderAddresses" -}}
{{- $route := printf "%s-leader%s" (include "raftq.name" .) (empty .Values.directRoute.enabled | ternary "" "-direct") -}}
{{- $services := list (list $route .Values.service.extraPorts) -}}
{{- if .Values.routes -}}
{{- $ports := include "raftq.numberedPorts" . | fromJsonArray -}}
{{- $services = list (list (printf "%s-leader" (include "raftq.name" .)) $ports) -}}
{{- end -}}
{{- $leader := merge (dict .Values.roleLabel "leader") (include "raftq.labels" . | fromYaml) (.Values.podLabels | default dict) -}}
{{- range $object := include "raftq.objectsIn" (list . .Values.extraManifests) | fromJsonArray -}}
{{- if eq "Service" (toString $object.kind) -}}
{{- $selector := ($object.spec).selector | default dict -}}
{{- $selectsLeader := hasKey $selector $.Values.roleLabel -}}
{{- range $key, $value := $selector -}}
{{- if ne (toString $value) (toString (get $leader $key)) }}{{ $selectsLeader = false }}{{ end -}}
{{- end -}}
{{- if $selectsLeader }}{{ $services = append $services (list ($object.metadata).name $object.spec.ports) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $rows := list -}}
{{- $width := 0 -}}
{{- range $service := $services -}}
{{- range index $service 1 -}}
{{- $address := printf "%v.%s:%d" (first $service) $.Release.Namespace (int .port) -}}
{{- $rows = append $rows (list $address (.name | default "")) -}}
{{- $width = max $width (len $address) -}}
{{- end -}}
{{- end -}}
{{- range $rows -}}
{{- printf "%-*s   %v" (int $width) (first .) (last .) | trim | nindent 2 -}}
{{- end -}}
{{- end -}}

{{/* Render the part of NOTES.txt about the Services of leaderPorts. */}}
{{- define "raftq.routeNotes" -}}
{{- if .Values.routes -}}
{{- $name := include "raftq.name" . -}}
{{- if .Values.nodeProxy.enabled }}
Clients in the cluster that keep their connections open should use the host {{ $name }}-leader-local.{{ .Release.Namespace }}
instead, where they also reconnect if the leader's node is lost (docs/open-connections.md).
{{- end }}
{{- if .Values.directRoute.enabled }}
For an Ingress or Gateway, use the Service {{ $name }}-leader-direct instead.
{{- end }}
{{- if not (include "raftq.hasApiPort" (list . "leader")) }}
{{ $name }}-leader is exposed outside the cluster, so it has no port for the agents' HTTP API. Use
{{ $name }}.{{ .Release.Namespace }}:{{ int .Values.service.port }} for that API.
{{- end }}
{{- end }}
{{- end -}}

{{/* Render the warning in NOTES.txt about service.type, which is easily mistaken for service.leaderType. */}}
{{- define "raftq.exposureNotes" -}}
{{- if and .Values.routes (ne .Values.service.type "ClusterIP") }}

WARNING: service.type is {{ .Values.service.type }}, which exposes the agents' HTTP API outside the cluster, and not the ports of
leaderPorts. To expose only your application, set `leaderType: {{ .Values.service.type }}` under `service` instead.
{{- end }}
{{- end -}}

{{/* Render the part of NOTES.txt about the ports that NAME and NAME-followers lose in the move to leaderPorts. */}}
{{- define "raftq.moveNotes" -}}
{{- if and .Values.routes .Values.running.leaderPorts (not (include "raftq.hadLeaderPorts" .)) -}}
{{- $name := include "raftq.name" . -}}
{{- $lost := list -}}
{{- range $component, $service := dict "members" $name "followers" (print $name "-followers") -}}
{{- $ports := include "raftq.ports" (list $ $component) | fromYamlArray -}}
{{- $kept := include "raftq.protocolsByPort" $ports | fromJson -}}
{{- range $number, $_ := include "raftq.protocolsByPort" $.Values.running.leaderPorts | fromJson -}}
{{- if not (hasKey $kept $number) }}{{ $lost = append $lost (print $service ":" $number) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- with $lost }}

NOTE: This upgrade removes these addresses: {{ join ", " . }}. Move their clients to the Service {{ $name }}-leader.
{{- end }}
{{- end }}
{{- end -}}

{{/* Render the part of NOTES.txt about connections that the user has to allow. */}}
{{- define "raftq.networkNotes" -}}
{{- $values := .Values.networkPolicy -}}
{{- if and $values.enabled (not $values.allowExternal) }}

NOTE: The NetworkPolicy {{ include "raftq.name" . }} admits only the members, so that it does not weaken your own policies.
Allow the other connections to these pods in a policy of your own (docs/network-policies.md):
{{- range .Values.proxy.ports }}
  - port {{ int .port }} from the clients of your application's port {{ int .targetPort }}, which they reach through the proxy
{{- end }}
{{- if include "raftq.applicationContainers" . | fromJsonArray }}
  - your application's ports from the clients that connect directly, and from these pods if the application replicates
{{- end }}
  - port 7480 from clients of the HTTP API, singletons, Prometheus, the Kubernetes API server (for the raftq CLI), and
    the pod of `helm test` (app.kubernetes.io/name=raftq-test)
{{- if .Values.proxy.ports }}
  - port {{ int .Values.proxy.metricsPort }} from Prometheus
{{- end }}
{{- range include "raftq.meshes" . | fromJsonArray }}
  - port {{ int .tunnel }} from those clients, if both they and these pods are in the service mesh that uses this port
{{- end }}
{{- if .Values.nodeProxy.enabled }}
The members also admit the node proxies (app.kubernetes.io/name=raftq-node-proxy), which admit nobody. Allow the clients of
{{ include "raftq.name" . }}-leader-local and Prometheus to connect to those pods, on the same ports of the proxy.
{{- end }}
{{- if not (or $values.egress.enabled .Values.running.egressPolicies) }}
If the namespace also restricts egress, set `enabled: true` under `networkPolicy.egress`, so that the agents can elect a leader.
{{- end }}
{{- else if .Values.running.defeated }}

WARNING: The chart's NetworkPolicy admits every client, which defeats your policies for the same pods:
{{ join ", " .Values.running.defeated }}.
Allow your clients on the pods' ports {{ include "raftq.podPorts" . }} in your policies, and set
`allowExternal: false` under `networkPolicy`. To keep admitting every client, set it to true (docs/network-policies.md).
{{- else if .Values.routes }}
{{- $ports := include "raftq.podPorts" . }}

Before you restrict these pods with NetworkPolicies of your own, set `allowExternal: false` under `networkPolicy`, and allow your
clients on the pods' port{{ if contains "," $ports }}s{{ end }} {{ $ports }} (docs/network-policies.md).
{{- end }}
{{- if and .Values.running.egressPolicies (not $values.egress.enabled) }}

WARNING: These NetworkPolicies restrict the egress of the agents' pods: {{ join ", " .Values.running.egressPolicies }}.
The agents elect no leader unless they reach each other, DNS and the Kubernetes API. To allow these connections, set
`enabled: true` under `networkPolicy.egress` (docs/network-policies.md).
{{- end }}
{{- end -}}

{{/* Return the ports on which the pods receive the clients of leaderPorts, for messages. */}}
{{- define "raftq.podPorts" -}}
{{- $ports := list -}}
{{- range .Values.routes -}}
{{- $ports = append $ports (printf "%d/%s" (int .podPort) .protocol | trimSuffix "/TCP") -}}
{{- end -}}
{{- uniq $ports | join ", " -}}
{{- end -}}
