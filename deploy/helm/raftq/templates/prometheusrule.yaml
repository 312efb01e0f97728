{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- with .Values.monitoring.prometheusRule -}}
{{- if .enabled -}}
{{- $name := include "raftq.instance" $ -}}
{{- $proxies := printf "namespace=%q,proxy_cluster=%q" $.Release.Namespace $name -}}
{{- $excluded := .excludeRules | default list -}}
{{- $statefulSet := printf "namespace=%q,statefulset=%q" $.Release.Namespace (include "raftq.name" $) -}}
{{- $nofailover := list -}}
{{- range $.Values.nofailover }}{{ $nofailover = append $nofailover (printf "%s-%d" (include "raftq.name" $) (int .)) }}{{ end -}}
{{- /* If leadership does not follow readiness, the standbys may be unready by design. */ -}}
{{- if not (include "raftq.followsReadiness" $) -}}
{{- $excluded = append $excluded "RaftqNoReadyStandby" -}}
{{- end -}}
{{- $isStopped := include "raftq.isStopped" $ | empty | not -}}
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
        {{- $rule := $.Files.Get $path | replace "$name" $name | replace "$proxies" $proxies | replace "$statefulset" $statefulSet | replace "$nofailover" (join "|" $nofailover) | fromYaml }}
        {{- if $isStopped }}
        {{- /* A rule that tests for absent metrics does so in its last alternative. */}}
        {{- $_ := set $rule "expr" (splitList "or\n(\n  $absent(" $rule.expr | first) }}
        {{- end }}
        {{- $_ := set $rule "expr" (include "raftq.alertExpression" (list $ $rule.expr)) }}
        {{- $alerts = append $alerts $rule.alert }}
        {{- if not (has $rule.alert $excluded) }}
        {{- $_ := mergeOverwrite $rule.labels (dict "raftq_cluster" $name) ($.Values.monitoring.prometheusRule.additionalLabels | default dict) }}
        {{- with $.Values.monitoring.prometheusRule.runbookUrl }}
        {{- $_ := set $rule.annotations "runbook_url" (replace "ALERT" $rule.alert .) }}
        {{- end }}
        - {{- toYaml $rule | nindent 10 }}
        {{- end }}
        {{- end }}
    # This series lets the dashboards distinguish "no alert fires" from "the alerts are not installed".
    - name: {{ printf "raftq/%s/%s/installed" $.Release.Namespace (include "raftq.name" $) | quote }}
      rules:
        - record: raftq:alerts:installed
          expr: vector(1)
          labels:
            {{- merge (dict "namespace" $.Release.Namespace "cluster" $name "raftq_cluster" $name) (.additionalLabels | default dict) | toYaml | nindent 12 }}
{{- range $excluded -}}
{{- if not (has . $alerts) -}}
{{- fail (printf "monitoring.prometheusRule.excludeRules: there is no alert named %q; the available alerts are %s" . (join ", " $alerts)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end }}
