{{/* Render the subjects of a binding that grants permissions to the agents. */}}
{{- define "raftq.subjects" -}}
subjects:
  {{- range prepend (.Values.running.formerAccounts | default list) (include "raftq.serviceAccount" .) }}
  - kind: ServiceAccount
    name: {{ quote . }}
    namespace: {{ $.Release.Namespace | quote }}
  {{- end }}
{{- end -}}
