{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.earlierValues" . -}}
{{- with .Values.monitoring.podMonitor -}}
{{- if .enabled -}}
{{- /* Prometheus connects to pod addresses, so it needs the name to verify. The user's fields take precedence. */ -}}
{{- $tlsConfig := dict -}}
{{- if $.Values.tls.enabled -}}
{{- $_ := set $tlsConfig "serverName" (include "raftq.serverName" $) -}}
{{- if not $.Values.tls.publicName -}}
{{- $_ := set $tlsConfig "ca" (dict "secret" (dict "name" (include "raftq.httpCertificateSecret" $) "key" "ca.crt")) -}}
{{- end -}}
{{- end -}}
{{- range $key, $value := .tlsConfig }}{{ $_ := set $tlsConfig $key $value }}{{ end -}}
# Only the agent's container has a port named `http`, so Prometheus scrapes each agent once.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "raftq.name" $ | quote }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- mergeOverwrite (include "raftq.labels" $ | fromYaml) (.labels | default dict) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "raftq.selector" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      path: /metrics
      scheme: {{ $.Values.tls.enabled | ternary "https" .scheme }}
      {{- with .interval }}
      interval: {{ . | quote }}
      {{- end }}
      {{- with .scrapeTimeout }}
      scrapeTimeout: {{ . | quote }}
      {{- end }}
      {{- with $tlsConfig }}
      tlsConfig:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if $.Values.auth.metricsToken }}
      authorization:
        type: Bearer
        credentials:
          name: {{ include "raftq.tokenSecret" $ | quote }}
          key: metrics-token
      {{- end }}
      relabelings:
        # Alerts and dashboards use the label `cluster` to distinguish raftq clusters.
        - sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
          targetLabel: cluster
        {{- with .relabelings }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .metricRelabelings }}
      metricRelabelings:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- if $.Values.proxy.ports }}
    - port: proxy-metrics
      path: /metrics
      {{- range $key, $value := pick . "interval" "scrapeTimeout" "metricRelabelings" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      relabelings:
        # A proxy does not get the label `cluster`, so that no alert or dashboard counts it as a member.
        - sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
          targetLabel: proxy_cluster
        {{- with .relabelings }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
