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
          {{- with $backup.podAnnotations }}
          annotations:
            {{- toYaml . | nindent 12 }}
          {{- end }}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          {{- if .Values.podSecurityContext }}
          securityContext:
            {{- include "raftq.podSecurityContext" . | nindent 12 }}
          {{- end }}
          {{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
          {{- with get $.Values $field }}
          {{ $field }}:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- end }}
          {{- if $backup.upload }}
          # The upload starts only after the backup has been saved and verified.
          initContainers:
            {{- include "raftq.saveContainer" . | nindent 12 }}
          containers:
            {{- include "raftq.uploadContainer" . | nindent 12 }}
          {{- else }}
          containers:
            {{- include "raftq.saveContainer" . | nindent 12 }}
          {{- end }}
          volumes:
            - name: backups
              {{- omit ($backup.volume | default dict) "name" | default (dict "emptyDir" dict) | toYaml | nindent 14 }}
            {{- if .Values.tls.enabled }}
            - name: http-tls
              secret:
                secretName: {{ include "raftq.httpCertificateSecret" . | quote }}
                defaultMode: 292 # 0444
                # The pod must not get the private key.
                items:
                  - {key: tls.crt, path: tls.crt}
                  {{- if not .Values.tls.publicName }}
                  - {key: ca.crt, path: ca.crt}
                  {{- end }}
            {{- end }}
{{- end }}
{{- end }}
