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
{{- range regexSplit "(?m)^---" (include (print .Template.BasePath "/extra-objects.yaml") .) -1 -}}
{{- $object := fromYaml . -}}
{{- if eq "Service" (toString $object.kind) -}}
{{- $selector := ($object.spec).selector | default dict -}}
{{- $namespace := ($object.metadata).namespace | default $.Release.Namespace | toString -}}
{{- $selectsLeader := and (hasKey $selector $.Values.roleLabel) (eq $namespace $.Release.Namespace) -}}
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

WARNING: service.type={{ .Values.service.type }} exposes the agents' HTTP API outside the cluster, and not the ports of
leaderPorts. To expose only your application, set service.type=ClusterIP and
service.leaderType={{ .Values.service.type }}.
{{- end }}
{{- end -}}

{{/*
Break the paragraphs and the list items ("  - ") of a text at 80 columns. Other indented lines stay as they are, because
they are commands. The notes contain names of any length, so their lines cannot be broken in the source.
*/}}
{{- define "raftq.fillLines" -}}
{{- $lines := list -}}
{{- range splitList "\n" . -}}
{{- $previous := last $lines | default "" -}}
{{- if or (and (regexMatch "^\\S" $previous) (regexMatch "^\\S" .)) (and (hasPrefix "  - " $previous) (hasPrefix "    " .)) -}}
{{- $lines = append (initial $lines) (print $previous " " (trim .)) -}}
{{- else -}}
{{- $lines = append $lines . -}}
{{- end -}}
{{- end -}}
{{- range $index, $line := $lines -}}
{{- if $index }}{{ "\n" }}{{ end -}}
{{- if hasPrefix "  - " $line -}}
{{- print "  - " (trimPrefix "  - " $line | wrap 76 | replace "\n" "\n    ") -}}
{{- else -}}
{{- hasPrefix " " $line | ternary $line (wrap 80 $line) -}}
{{- end -}}
{{- end -}}
{{- end -}}
