{{/* The containers of the backup job. */}}

{{/* Render the container that saves and verifies a backup, as a list of one item. */}}
{{- define "raftq.saveContainer" -}}
{{- $name := include "raftq.name" . -}}
- name: save
  image: {{ include "raftq.image" . | quote }}
  {{- with .Values.image.pullPolicy }}
  imagePullPolicy: {{ . | quote }}
  {{- end }}
  args: [snapshot, backup, /backups, --keep={{ int .Values.backup.keep }}]
  terminationMessagePolicy: FallbackToLogsOnError # for `raftq doctor`
  env:
    # Unlike the Service NAME, the pods' own addresses also work while the application is not Ready.
    - name: RAFTQ_SERVER
      value: >-
        {{- range include "raftq.replicas" . | int | max 1 | int | until }}
        {{ include "raftq.scheme" $ }}://{{ $name }}-{{ add $.Values.ordinalsStart . }}.{{ $name }}-headless.{{ $.Release.Namespace }}.svc:7480
        {{- end }}
    {{- if .Values.auth.reads }}
    - name: RAFTQ_TOKEN
      valueFrom:
        secretKeyRef:
          name: {{ include "raftq.tokenSecret" . | quote }}
          key: token
    {{- end }}
    {{- if .Values.tls.enabled }}
    # With an agent's TLS settings, the command verifies the same name as the agents. A certificate may lack the pods'.
    - name: RAFTQ_HTTP_TLS_CERT
      value: /etc/raftq/http-tls/tls.crt
    - name: RAFTQ_HTTP_TLS_SERVER_NAME
      value: {{ include "raftq.serverName" . | quote }}
    {{- if not .Values.tls.publicName }}
    - name: RAFTQ_HTTP_TLS_CA
      value: /etc/raftq/http-tls/ca.crt
    {{- end }}
    {{- end }}
  resources:
    {{- toYaml .Values.backup.resources | nindent 4 }}
  {{- with .Values.securityContext }}
  securityContext:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  volumeMounts:
    - name: backups
      mountPath: /backups
    {{- if .Values.tls.enabled }}
    - name: http-tls
      mountPath: /etc/raftq/http-tls
      readOnly: true
    {{- end }}
{{- end -}}

{{/*
Render the user's container backup.upload, as a list of one item. The fields that it omits get defaults with which a
quota and the `restricted` Pod Security Standard admit the pod.
*/}}
{{- define "raftq.uploadContainer" -}}
{{- $mount := dict "name" "backups" "mountPath" "/backups" "readOnly" true -}}
{{- $container := dict "name" "upload" "resources" .Values.backup.resources "volumeMounts" (list $mount) -}}
{{- $_ := set $container "terminationMessagePolicy" "FallbackToLogsOnError" -}}
{{- with .Values.securityContext }}{{ $_ := set $container "securityContext" . }}{{ end -}}
{{- range $field, $value := .Values.backup.upload -}}
{{- if $value }}{{ $_ := set $container $field $value }}{{ end -}}
{{- end -}}
{{- include "raftq.containers" (list $container) -}}
{{- end -}}
