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
  {{- /*
  No job can meet a deadline of 0, and one of ten years lets a missed backup run after the restart. The field is always
  set, because Helm 3 never removes a field that a failed upgrade has added. `suspend` belongs to the user.
  */}}
  startingDeadlineSeconds: {{ if include "raftq.isStopped" . }}0{{ else }}315360000{{ end }}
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
