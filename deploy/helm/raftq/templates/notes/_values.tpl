{{/* Render the part of NOTES.txt about values that the chart overrides, or that have no effect. */}}
{{- define "raftq.valueNotes" -}}
{{- $shutdown := include "raftq.minimumGracePeriodSeconds" . | int -}}
{{- if lt (int .Values.terminationGracePeriodSeconds | default $shutdown) $shutdown }}

WARNING: terminationGracePeriodSeconds {{ .Values.terminationGracePeriodSeconds }} may be too short for a graceful shutdown, so the chart uses {{ include "raftq.gracePeriodSeconds" . }} instead.
To remove this warning, delete that value from your values file.
{{- end }}
{{- with .Values.monitoring.overridden }}

NOTE: Your values set all three switches under `monitoring`, so monitoring.enabled
overrides `false` in: {{ join ", " . }}. To let a `false` take effect, delete the switches of the objects that you want
from your values file (docs/monitoring.md).
{{- end }}
{{- include "raftq.preferenceNotes" (list . "leaderPriority" (.Values.leaderPriority | default dict | keys | sortAlpha)) }}
{{- include "raftq.preferenceNotes" (list . "nofailover" (.Values.nofailover | default list)) }}
{{- end -}}

{{/*
Warn of the ordinals in a value that name no pod. The arguments are the root context, the value's name and its ordinals.
A stopped installation has no pods to compare them with.
*/}}
{{- define "raftq.preferenceNotes" -}}
{{- $root := index . 0 -}}
{{- $name := include "raftq.name" $root -}}
{{- $members := include "raftq.replicas" $root | int -}}
{{- $first := int $root.Values.ordinalsStart -}}
{{- $last := add $first $members -1 -}}
{{- $unknown := list -}}
{{- range index . 2 -}}
{{- /* `int` would read a key with a leading zero as an octal number. */ -}}
{{- $ordinal := kindIs "string" . | ternary (toString . | atoi) (int .) -}}
{{- if or (lt $ordinal $first) (gt $ordinal $last) }}{{ $unknown = append $unknown $ordinal }}{{ end -}}
{{- end -}}
{{- if and $members $unknown }}

WARNING: {{ index . 1 }} lists {{ join ", " $unknown }}, but no pod has such an ordinal, so that preference has no effect.
The {{ if eq $members 1 }}only pod is{{ else }}pods are {{ $name }}-{{ $first }} to{{ end }} {{ $name }}-{{ $last }}. Correct that value in your values file (docs/operations.md).
{{- end }}
{{- end -}}
