{{/* The ports in the chart's NetworkPolicies. */}}

{{/*
Render the ports on which the pods connect to each other: Raft, the HTTP API, the application's ports to which the
proxies forward, and the meshes' tunnels. The ports on which the proxies listen are not among them.
*/}}
{{- define "raftq.memberPorts" -}}
{{- $ports := list (dict "port" 7400) (dict "port" 7480) -}}
{{- range .Values.proxy.ports }}{{ $ports = append $ports (dict "port" (int .targetPort)) }}{{ end -}}
{{- range include "raftq.meshes" . | fromJsonArray }}{{ $ports = append $ports (dict "port" (int .tunnel)) }}{{ end -}}
{{- uniq $ports | toYaml -}}
{{- end -}}

{{/*
Render each port on which the pods are known to serve clients, for the network plugins that ignore the `endPort` of a
range. A container that declares the Raft port does not open it.
*/}}
{{- define "raftq.clientPorts" -}}
{{- $known := list (dict "port" 7480) -}}
{{- $routed := include "raftq.routePorts" (list . "direct") | fromJsonArray -}}
{{- range concat (.Values.service.extraPorts | default list) $routed -}}
{{- $known = append $known (dict "port" (.targetPort | default .port) "protocol" .protocol) -}}
{{- end -}}
{{- range include "raftq.applicationContainers" . | fromJsonArray -}}
{{- range .ports -}}
{{- if ne "7400/TCP" (printf "%d/%s" (int .containerPort) (.protocol | default "TCP")) -}}
{{- $known = append $known (dict "port" .containerPort "protocol" .protocol) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range .Values.proxy.ports -}}
{{- $known = concat $known (list (dict "port" .port) (dict "port" .targetPort) (dict "port" $.Values.proxy.metricsPort)) -}}
{{- end -}}
{{- range include "raftq.meshes" . | fromJsonArray }}{{ $known = append $known (dict "port" .tunnel) }}{{ end -}}
{{- $ports := list -}}
{{- range $known -}}
{{- $port := dict "port" (kindIs "string" .port | ternary .port (int .port)) -}}
{{- if ne "TCP" (.protocol | default "TCP") }}{{ $_ := set $port "protocol" .protocol }}{{ end -}}
{{- $ports = append $ports $port -}}
{{- end -}}
{{- uniq $ports | toYaml -}}
{{- end -}}
