{{/* The ports on which the proxy listens for the routes of leaderPorts. */}}

{{/*
Give each route that passes the proxy its port, and add the new ports to proxy.ports. Lower targets choose first, so that
even without access to the cluster, neither the order of the entries nor a new higher port changes a number.
*/}}
{{- define "raftq.chooseProxyPorts" -}}
{{- $routes := list -}}
{{- $chosen := dict -}}
{{- range .Values.routes -}}
{{- if .hasProxy -}}
{{- $routes = append $routes . -}}
{{- $_ := set $chosen (printf "%05d" (int .target)) dict -}}
{{- end -}}
{{- end -}}
{{- $taken := list -}}
{{- /* `range` sorts the keys as text, which is why they have leading zeros. */ -}}
{{- range $target, $_ := $chosen -}}
{{- $port := include "raftq.proxyPortFor" (list $ (atoi $target) $taken) | fromJson -}}
{{- $_ := set $chosen $target $port -}}
{{- $taken = concat $taken (list (int $port.port) $port.name) -}}
{{- end -}}
{{- $proxy := .Values.proxy -}}
{{- range $routes -}}
{{- $port := get $chosen (printf "%05d" (int .target)) -}}
{{- $_ := set . "podPort" $port.port -}}
{{- $_ := set . "targetPort" $port.name -}}
{{- $isListed := false -}}
{{- range $proxy.ports }}{{ if eq (int .targetPort) (int $port.targetPort) }}{{ $isListed = true }}{{ end }}{{ end -}}
{{- if not $isListed }}{{ $_ := set $proxy "ports" (append $proxy.ports $port) }}{{ end -}}
{{- end -}}
{{- end -}}

{{/*
Return the proxy's port for a target as JSON, in the form of an item of proxy.ports. A port that already forwards to the
target is used, from proxy.ports or else from the running pods, because NetworkPolicies may refer to its number. A new
port gets 17000 plus the last three digits of the target, or else the next free number. Arguments: context, target, the
numbers and names that other targets have taken.
*/}}
{{- define "raftq.proxyPortFor" -}}
{{- $root := index . 0 -}}
{{- $target := index . 1 -}}
{{- $used := append (index . 2) (int $root.Values.proxy.metricsPort) -}}
{{- range include "raftq.applicationPorts" $root | fromJsonArray -}}
{{- $used = concat $used (list (int .number) .name) -}}
{{- end -}}
{{- range $root.Values.routes }}{{ $used = append $used (int .target) }}{{ end -}}
{{- $chosen := dict -}}
{{- range $root.Values.proxy.ports -}}
{{- if eq (int .targetPort) $target }}{{ $chosen = $chosen | default . }}{{ end -}}
{{- $used = concat $used (list (int .port) (int .targetPort) .name) -}}
{{- end -}}
{{- range include "raftq.proxyPortsOf" $root.Values.running.pod | fromJsonArray -}}
{{- if and (eq (int .targetPort) $target) (not (has (int .port) $used)) (not (has .name $used)) -}}
{{- $chosen = $chosen | default . -}}
{{- end -}}
{{- $used = append $used (int .port) -}}
{{- end -}}
{{- $number := add 17000 (mod $target 1000) | int -}}
{{- /* Templates have no `while`. Each number in use can be in the way only once. */ -}}
{{- range $used }}{{ if has $number $used }}{{ $number = add1 $number | int }}{{ end }}{{ end -}}
{{- $chosen | default (dict "name" (printf "raftq-tcp-%d" $target) "port" $number "targetPort" $target) | toJson -}}
{{- end -}}
