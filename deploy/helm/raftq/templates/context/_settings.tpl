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
Return a map from the deprecated names of the agent's settings to their current names, as in config/legacy_settings.py.
*/}}
{{- define "raftq.renamedSettings" -}}
application_signal: application_status_source
birth_replicas: initial_cluster_size
maximum_election_ms: maximum_election_timeout_ms
minimum_election_ms: minimum_election_timeout_ms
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
Return a non-empty string if extraEnv sets a variable. The first 0.1.0 release allowed extraEnv to set some variables
that this chart sets by default. Arguments: context, variable name.
*/}}
{{- define "raftq.isGiven" -}}
{{- range (index . 0).Values.extraEnv }}{{ if eq .name (index $ 1) }}true{{ end }}{{ end -}}
{{- end -}}
