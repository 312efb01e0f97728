{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.earlierValues" . -}}
{{- if .Values.monitoring.grafanaDashboard.create -}}
{{- $dashboard := .Values.monitoring.grafanaDashboard -}}
# One ConfigMap for each dashboard, as there is a limit to their size. The sidecar of Grafana finds them by their label.
{{- range $path, $_ := .Files.Glob "dashboards/*.json" }}
{{- $name := base $path | trimSuffix ".json" }}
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
  # The sidecar writes all dashboards of Grafana into one folder, by these names.
  raftq-{{ $name }}.json: |-
    {{- $.Files.Get $path | trim | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
