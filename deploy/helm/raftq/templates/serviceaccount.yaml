{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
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
# The agents' pods mount a service account token explicitly. Other pods that use this ServiceAccount get no token by
# default.
automountServiceAccountToken: false
{{- end }}
{{- range .Values.running.keptAccounts }}
---
# An earlier revision created this ServiceAccount, and pods still use it. Its annotations may give them a cloud identity.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote .name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" $ | nindent 4 }}
  annotations:
    {{- toYaml .annotations | nindent 4 }}
automountServiceAccountToken: false
{{- end }}
{{- end }}
