{{/* Reads the routes of the running Service NAME-leader and of its pods. */}}

{{/* Return the running Service's port with the number and protocol of a route, as JSON. Arguments: context, route. */}}
{{- define "raftq.runningServicePort" -}}
{{- $route := index . 1 -}}
{{- $found := dict -}}
{{- range (index . 0).Values.running.leaderPorts -}}
{{- if and (eq (int .port) (int $route.port)) (eq (.protocol | default "TCP") $route.protocol) -}}
{{- $found = . -}}
{{- end -}}
{{- end -}}
{{- toJson $found -}}
{{- end -}}

{{/* Return the ports of the proxy in a pod's spec as a JSON list, in the form of proxy.ports. */}}
{{- define "raftq.proxyPortsOf" -}}
{{- $ports := list -}}
{{- range .containers -}}
{{- if eq .name "raftq-proxy" -}}
{{- $arguments := join " " .args -}}
{{- range .ports -}}
{{- $port := pick . "name" | merge (dict "port" (int .containerPort)) -}}
{{- with regexFind (printf "--listen=:%d --port=[0-9]+" $port.port) $arguments -}}
{{- $ports = append $ports (set $port "targetPort" (splitList "=" . | last | atoi)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $ports -}}
{{- end -}}

{{/*
Return the number of the application's port that a Service's targetPort reaches in a pod, directly or through the proxy.
Return 0 if the pod has no port of that name. Arguments: spec of the pod, targetPort.
*/}}
{{- define "raftq.reachedPort" -}}
{{- $pod := index . 0 -}}
{{- $target := include "raftq.text" (index . 1) -}}
{{- $number := atoi $target -}}
{{- range concat $pod.containers ($pod.initContainers | default list) -}}
{{- range .ports }}{{ if eq (.name | default "") $target }}{{ $number = int .containerPort }}{{ end }}{{ end -}}
{{- end -}}
{{- range include "raftq.proxyPortsOf" $pod | fromJsonArray -}}
{{- if eq (int .port) $number }}{{ $number = int .targetPort }}{{ end -}}
{{- end -}}
{{- $number -}}
{{- end -}}

{{/* Return the sorted protocols of each number in a list of Service ports, as a JSON object. */}}
{{- define "raftq.protocolsByPort" -}}
{{- $protocols := dict -}}
{{- range . -}}
{{- $number := toString (int .port) -}}
{{- $known := get $protocols $number | default list -}}
{{- $_ := set $protocols $number (append $known (.protocol | default "TCP") | sortAlpha) -}}
{{- end -}}
{{- toJson $protocols -}}
{{- end -}}

{{/*
Return "true" if the running Helm release has leaderPorts, or else nothing. Only that value gives NAME-leader a port
that NAME lacks.
*/}}
{{- define "raftq.hadLeaderPorts" -}}
{{- with include "raftq.lookUpMembersService" . | fromJson | dig "spec" "ports" list -}}
{{- $ports := $.Values.running.leaderPorts -}}
{{- if not $ports }}{{ $ports = include "raftq.lookUpLeaderService" $ | fromJson | dig "spec" "ports" list }}{{ end -}}
{{- $names := list -}}
{{- range $ports }}{{ $names = append $names .name }}{{ end -}}
{{- range . }}{{ $names = without $names .name }}{{ end -}}
{{- if $names }}true{{ end -}}
{{- end -}}
{{- end -}}
