{{/*
Templates that read the agent settings in extraEnv and extraArgs. They follow the rules of config/loader.py: an
option overrides an environment variable, and an empty variable counts as unset.
*/}}

{{/*
Return the settings from extraEnv and extraArgs as a JSON object, keyed by their names. The value of a variable
with `valueFrom` is null, because the chart cannot know it.
*/}}
{{- define "raftq.givenSettings" -}}
{{- $variables := dict -}}
{{- range include "raftq.variables" .Values.extraEnv | fromYamlArray -}}
{{- if hasPrefix "RAFTQ_" .name -}}
{{- $key := trimPrefix "RAFTQ_" .name | lower -}}
{{- $_ := unset $variables $key -}}
{{- if .valueFrom -}}
{{- $_ := set $variables $key nil -}}
{{- else if .value | default "" | trim -}}
{{- $_ := set $variables $key (trim .value) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $options := dict -}}
{{- $key := "" -}}
{{- range .Values.extraArgs -}}
{{- if hasPrefix "--" . -}}
{{- $parts := trimPrefix "--" . | splitn "=" 2 -}}
{{- $key = replace "-" "_" $parts._0 -}}
{{- $_ := set $options $key ($parts._1 | default "" | trim) -}}
{{- else if $key -}}
{{- $_ := set $options $key (trim .) -}}
{{- end -}}
{{- end -}}
{{- range $key, $value := $options }}{{ $_ := set $variables $key $value }}{{ end -}}
{{- toJson $variables -}}
{{- end -}}

{{/*
Return the value of one agent setting, or the default if the user does not set it or the chart cannot know its value.
Arguments: context, name, default.
*/}}
{{- define "raftq.setting" -}}
{{- $value := index (include "raftq.givenSettings" (index . 0) | fromJson) (index . 1) -}}
{{- kindIs "string" $value | ternary $value (index . 2) -}}
{{- end -}}

{{/* Return a non-empty string if extraEnv sets a variable. Arguments: context, variable name. */}}
{{- define "raftq.isGiven" -}}
{{- range (index . 0).Values.extraEnv }}{{ if eq .name (index $ 1) }}true{{ end }}{{ end -}}
{{- end -}}
