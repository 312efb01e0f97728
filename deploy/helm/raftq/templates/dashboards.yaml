{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- if .Values.monitoring.grafanaDashboard.create -}}
{{- $dashboard := .Values.monitoring.grafanaDashboard -}}
# Each dashboard has its own ConfigMap, because the size of a ConfigMap is limited. Grafana's sidecar finds them by
# label.
{{- range $path, $_ := .Files.Glob "dashboards/*.json" }}
{{- $name := base $path | trimSuffix ".json" }}
{{- $json := $.Files.Get $path }}
{{- with $.Values.monitoring.prometheusRule.runbookUrl }}
{{- $alert := "${__field.labels.alertname}" }}
{{- $json = replace (printf "/alerting/list?search=%s" $alert | quote) (replace "ALERT" $alert . | toJson) $json }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-dashboard-%s" (include "raftq.name" $) $name | quote }}
  namespace: {{ $dashboard.namespace | default $.Release.Namespace | quote }}
  labels:
    {{- mergeOverwrite (include "raftq.labels" $ | fromYaml) ($dashboard.labels | default dict) | toYaml | nindent 4 }}
  {{- with $dashboard.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  # The sidecar uses this key as a file name in a folder that all dashboards share, so the key has a prefix.
  raftq-{{ $name }}.json: |-
    {{- /* The indentation would double the size. */}}
    {{- $json | mustFromJson | toRawJson | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
