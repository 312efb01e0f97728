{{/* The metadata and the ports of the Services. */}}

{{/*
Render the namespace, labels and annotations of a Service. Arguments: context, component, additional labels,
annotations.
*/}}
{{- define "raftq.serviceMetadata" -}}
{{- $component := dict "app.kubernetes.io/component" (index . 1) -}}
namespace: {{ (index . 0).Release.Namespace | quote }}
labels:
  {{- mergeOverwrite (include "raftq.labels" (index . 0) | fromYaml) $component (index . 2 | default dict) | toYaml | nindent 2 }}
{{- with index . 3 }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Render the IP family fields of a Service's spec, if they are set. */}}
{{- define "raftq.ipFamilies" -}}
{{- with .Values.service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
{{- end }}
{{- with .Values.service.ipFamilies }}
  ipFamilies:
    {{- toYaml . | nindent 4 }}
{{- end }}
{{- end -}}

{{/* Render the optional fields of NAME-leader's spec. service.leaderSpec overrides the IP families of all Services. */}}
{{- define "raftq.leaderSpec" -}}
{{- with merge (deepCopy .Values.service.leaderSpec) (include "raftq.ipFamilies" . | fromYaml) }}
{{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/*
Return the targetPort of the agents' HTTP API. It is a number if `http` is the application's port in the new pods or in
the running ones, because a Service reaches both during a rollout.
*/}}
{{- define "raftq.apiTargetPort" -}}
{{- $names := list (include "raftq.apiPortName" .) -}}
{{- range .Values.running.pod.containers -}}
{{- if eq .name "agent" }}{{ range .ports }}{{ $names = append $names .name }}{{ end }}{{ end -}}
{{- end -}}
{{- has "raftq-http" $names | ternary 7480 "http" -}}
{{- end -}}

{{/*
Render the ports of a Service that clients use. Arguments: context, and the Service's component, which is `members`,
`followers`, `leader` or `direct`.
*/}}
{{- define "raftq.ports" -}}
{{- $root := index . 0 -}}
{{- $component := index . 1 -}}
{{- $ports := $root.Values.service.extraPorts | default list | deepCopy -}}
{{- if eq $component "direct" -}}
{{- $ports = include "raftq.numberedPorts" $root | fromJsonArray -}}
{{- else if eq $component "leader" -}}
{{- $ports = concat $ports (include "raftq.routePorts" (list $root "leader") | fromJsonArray) -}}
{{- else if and (eq $component "followers") $root.Values.routes -}}
{{- /* A follower's proxy forwards to the leader. */ -}}
{{- range $ports -}}
{{- if include "raftq.leadsToProxy" (list $root .) }}{{ $ports = without $ports . }}{{ end -}}
{{- end -}}
{{- end -}}
{{- /* In a pod that a rollout has yet to replace, the name `http` can still lead to the agent. */ -}}
{{- range $port := $ports -}}
{{- if eq "http" (toString .targetPort) -}}
{{- range include "raftq.applicationPorts" $root | fromJsonArray -}}
{{- if eq .name "http" }}{{ $_ := set $port "targetPort" .number }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if include "raftq.hasApiPort" . -}}
- name: http
  port: {{ $root.Values.service.port }}
  targetPort: {{ eq $component "direct" | ternary 7480 (include "raftq.apiTargetPort" $root) }}
  appProtocol: {{ include "raftq.appProtocol" $root }}
{{- if $ports }}{{ "\n" }}{{ end -}}
{{- else if not $ports -}}
{{- fail (printf (print
  "the Service %s-leader-direct would have no port, because service.directHttpApi is false and service.extraPorts is "
  "empty; add your application's port to leaderPorts, or set "
  "`directHttpApi: true` and `directType: ClusterIP` under `service`"
) (include "raftq.name" $root)) -}}
{{- end -}}
{{- with $ports }}{{ toYaml . }}{{ end -}}
{{- end -}}

{{/*
Return the routes of leaderPorts as a JSON list of Service ports. NAME-leader refers to the proxy's ports by name, and
the direct route by number. Arguments: context, and `leader` or `direct`.
*/}}
{{- define "raftq.routePorts" -}}
{{- $isLeader := eq (index . 1) "leader" -}}
{{- $ports := list -}}
{{- range (index . 0).Values.routes -}}
{{- $port := set (pick . "name" "port" "protocol") "targetPort" ($isLeader | ternary .targetPort .podPort) -}}
{{- with .appProtocol }}{{ $_ := set $port "appProtocol" . }}{{ end -}}
{{- if and $isLeader .nodePort }}{{ $_ := set $port "nodePort" .nodePort }}{{ end -}}
{{- $ports = append $ports $port -}}
{{- end -}}
{{- toJson $ports -}}
{{- end -}}

{{/* Return the routes that pass the proxy, as a JSON list of the ports of NAME-leader-local. */}}
{{- define "raftq.nodeProxyServicePorts" -}}
{{- $ports := list -}}
{{- range $index, $port := include "raftq.routePorts" (list . "leader") | fromJsonArray -}}
{{- if (index $.Values.routes $index).hasProxy }}{{ $ports = append $ports (omit $port "nodePort") }}{{ end -}}
{{- end -}}
{{- toJson $ports -}}
{{- end -}}

{{/*
Return the value that exposes NAME-leader or the direct route outside the cluster, or else nothing. Arguments: context,
component.
*/}}
{{- define "raftq.exposedBy" -}}
{{- $service := (index . 0).Values.service -}}
{{- $component := index . 1 -}}
{{- if has (get $service (print $component "Type")) (list "NodePort" "LoadBalancer") -}}
service.{{ $component }}Type
{{- else if and (eq $component "leader") $service.leaderSpec.externalIPs -}}
service.leaderSpec.externalIPs
{{- end -}}
{{- end -}}

{{/*
Return "true" if a Service has the port of the agents' HTTP API, or else nothing. A Service with leaderPorts has it only
inside the cluster. By default, the direct route then lacks it altogether, because an Ingress could choose that port.
Arguments: context, component.
*/}}
{{- define "raftq.hasApiPort" -}}
{{- $values := (index . 0).Values -}}
{{- $given := $values.service.directHttpApi -}}
{{- $isWanted := or (ne (index . 1) "direct") (kindIs "bool" $given | ternary $given (empty $values.routes)) -}}
{{- if and $isWanted (not (and $values.routes (include "raftq.exposedBy" .))) }}true{{ end -}}
{{- end -}}

{{/* Return the application's Service ports as a JSON list, with a number in place of each named targetPort. */}}
{{- define "raftq.numberedPorts" -}}
{{- $named := dict (include "raftq.apiPortName" .) 7480 "raft" 7400 -}}
{{- range concat (.Values.extraContainers | default list) (.Values.extraInitContainers | default list) -}}
{{- range .ports -}}
{{- $_ := set $named (.name | default "") .containerPort -}}
{{- end -}}
{{- end -}}
{{- range .Values.proxy.ports }}{{ $_ := set $named .name .port }}{{ end -}}
{{- $ports := list -}}
{{- range .Values.service.extraPorts -}}
{{- $port := deepCopy . -}}
{{- if and .targetPort (kindIs "string" .targetPort) -}}
{{- if not (hasKey $named .targetPort) -}}
{{- fail (printf "service.extraPorts: no container has a port named %q, which is the targetPort of %q; use the name of a port in extraContainers or proxy.ports, or a port number" .targetPort .name) -}}
{{- end -}}
{{- $_ := set $port "targetPort" (get $named .targetPort | int) -}}
{{- end -}}
{{- $ports = append $ports $port -}}
{{- end -}}
{{- concat $ports (include "raftq.routePorts" (list . "direct") | fromJsonArray) | default list | toJson -}}
{{- end -}}

{{/*
Return the pod's ports for the direct route, as a comma-separated list of NAME=PORT/PROTOCOL. PORT is the container
port. The list has `http` even if the Service does not, so that a change of service.directHttpApi restarts no pod. The
leader publishes only the ports of the Service.
*/}}
{{- define "raftq.directPorts" -}}
{{- $ports := list "http=7480" -}}
{{- range include "raftq.numberedPorts" . | fromJsonArray -}}
{{- $ports = append $ports (printf "%s=%d/%s" .name (.targetPort | default .port | int) (.protocol | default "TCP")) -}}
{{- end -}}
{{- join "," $ports -}}
{{- end -}}
