{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{ .Values.extraManifests }}
{{- end }}
