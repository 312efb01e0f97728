{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.earlierValues" . -}}
{{- with .Values.monitoring.prometheusRule -}}
{{- if .enabled -}}
{{- $release := printf "namespace=%q,cluster=%q" $.Release.Namespace (include "raftq.instance" $) -}}
{{- $excluded := .excludeRules | default list -}}
{{- $alerts := list -}}
# The rules from the chart's folder alerts/, restricted to the metrics of this Helm release.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "raftq.name" $ | quote }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- mergeOverwrite (include "raftq.labels" $ | fromYaml) (.labels | default dict) | toYaml | nindent 4 }}
spec:
  groups:
    - name: {{ printf "raftq/%s/%s" $.Release.Namespace (include "raftq.name" $) | quote }}
      rules:
        {{- range $path, $_ := $.Files.Glob "alerts/*.yaml" }}
        {{- $rule := $.Files.Get $path | replace "$release" $release | fromYaml }}
        {{- $alerts = append $alerts $rule.alert }}
        {{- if not (has $rule.alert $excluded) }}
        {{- $_ := mergeOverwrite $rule.labels ($.Values.monitoring.prometheusRule.additionalLabels | default dict) }}
        {{- with $.Values.monitoring.prometheusRule.runbookUrl }}
        {{- $_ := set $rule.annotations "runbook_url" (replace "ALERT" $rule.alert .) }}
        {{- end }}
        - {{- toYaml $rule | nindent 10 }}
        {{- end }}
        {{- end }}
{{- range $excluded -}}
{{- if not (has . $alerts) -}}
{{- fail (printf "monitoring.prometheusRule.excludeRules: there is no alert named %q; the available alerts are %s" . (join ", " $alerts)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end }}
