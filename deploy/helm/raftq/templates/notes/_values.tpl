{{/* Render the part of NOTES.txt about values that the chart overrides. */}}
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
{{- end -}}
