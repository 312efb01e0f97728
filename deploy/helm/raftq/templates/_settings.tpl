{{/*
Templates that read the agent settings in extraEnv and extraArgs. They follow the rules of config/loader.py: an
option overrides an environment variable, an empty variable counts as unset, and deprecated names still work.
*/}}

{{/*
Return the settings from extraEnv and extraArgs as a JSON object, keyed by their current names. The value of a variable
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
{{- $renamed := include "raftq.renamedSettings" . | fromYaml -}}
{{- $settings := dict -}}
{{- range list $variables $options -}}
{{- range $key, $value := . }}{{ $_ := set $settings (get $renamed $key | default $key) $value }}{{ end -}}
{{- end -}}
{{- toJson $settings -}}
{{- end -}}

{{/*
Return the value of one agent setting, or the default if the user does not set it or the chart cannot know its value.
Arguments: context, name, default.
*/}}
{{- define "raftq.setting" -}}
{{- $value := index (include "raftq.givenSettings" (index . 0) | fromJson) (index . 1) -}}
{{- kindIs "string" $value | ternary $value (index . 2) -}}
{{- end -}}

{{/*
Render an agent setting as an environment variable, unless extraEnv or extraArgs already sets it. Arguments: context,
name, value.
*/}}
{{- define "raftq.variableUnlessGiven" -}}
{{- $root := index . 0 -}}
{{- $variable := index . 1 | upper | printf "RAFTQ_%s" -}}
{{- if not (or (include "raftq.isGiven" (list $root $variable)) (hasKey (include "raftq.givenSettings" $root | fromJson) (index . 1))) }}
- name: {{ $variable }}
  value: {{ index . 2 | quote }}
{{- end }}
{{- end -}}
