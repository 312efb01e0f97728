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

{{/* Return the name of the agent's port 7480, which leaves the name `http` to a container of the user that has it. */}}
{{- define "raftq.apiPortName" -}}
{{- $name := "http" -}}
{{- range concat (.Values.extraContainers | default list) (.Values.extraInitContainers | default list) -}}
{{- range .ports }}{{ if eq "http" (toString .name) }}{{ $name = "raftq-http" }}{{ end }}{{ end -}}
{{- end -}}
{{- $name -}}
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

{{/* Return "true" if the leadership leaves a pod that is not Ready, or else nothing. */}}
{{- define "raftq.followsReadiness" -}}
{{- $follows := get (dict "true" "on" "false" "off") (toString .Values.followPodReadiness) | default "auto" -}}
{{- $follows = include "raftq.setting" (list . "follow_pod_readiness" $follows) | lower -}}
{{- $isOffByDefault := and (eq $follows "auto") (include "raftq.agentStartsApplication" .) -}}
{{- if not (or (eq $follows "off") $isOffByDefault) }}true{{ end -}}
{{- end -}}
