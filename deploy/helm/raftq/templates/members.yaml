{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- if .Values.nofailover -}}
{{- $name := include "raftq.name" . -}}
{{- $never := list -}}
{{- range .Values.nofailover }}{{ $never = append $never (int .) }}{{ end -}}
# One configuration file for each member. Environment variables cannot be used for settings that differ between members,
# because all pods of a StatefulSet share one template.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-members" $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
data:
  {{- range $ordinal := untilStep (int .Values.ordinalsStart) (add .Values.ordinalsStart 64 | int) 1 }}
  {{ $name }}-{{ $ordinal }}.toml: {{ has $ordinal $never | ternary "nofailover = \"on\"" "" | quote }}
  {{- end }}
{{- end }}
{{- end }}
