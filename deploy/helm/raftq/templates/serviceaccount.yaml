{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.earlierValues" . -}}
{{- if .Values.serviceAccount.create -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "raftq.serviceAccount" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
# The pods of the StatefulSet mount a token explicitly; other pods with this account get none by default.
automountServiceAccountToken: false
{{- end }}
{{- end }}
