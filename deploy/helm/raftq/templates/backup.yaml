{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- if .Values.backup.enabled -}}
{{- $backup := .Values.backup -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "raftq.backupName" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
    app.kubernetes.io/component: backup
spec:
  schedule: {{ $backup.schedule | quote }}
  {{- /* Otherwise the field is omitted, so that an upgrade does not resume a CronJob that the user has suspended. */}}
  {{- if include "raftq.isStopped" . }}
  suspend: true
  {{- end }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels:
        {{- include "raftq.backupLabels" . | nindent 8 }}
    spec:
      backoffLimit: 2
      # Without a deadline, a pod that cannot start would block all later backups.
      activeDeadlineSeconds: 1800
      template:
        metadata:
          labels:
            {{- include "raftq.backupLabels" . | nindent 12 }}
            {{- with $backup.podLabels }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $backup.podAnnotations }}
          annotations:
            {{- toYaml . | nindent 12 }}
          {{- end }}
        spec:
          {{- include "raftq.backupPodSpec" . | nindent 10 }}
{{- end }}
{{- end }}
