{{/*
Expand the expression of a rule from the folder alerts/ to PromQL. The argument is `list $ EXPRESSION`.

A series belongs to this Helm release if its label `raftq_cluster` is NAME. A user's scrape configuration may set only
`cluster`, which VictoriaMetrics can rename to `exported_cluster`. Some monitoring systems put the name of the
Kubernetes cluster into `cluster`. No single selector covers all these cases, so the series are selected in two steps:

1. `$release` excludes the series that name another Helm release in `raftq_cluster` or `exported_cluster`.
2. Every rule aggregates by `cluster`. A last condition keeps the results for NAME, and for the values that the
   monitoring system has given to this release's agents.

`$absent(METRIC)` has a result if this Helm release has no series of METRIC.

`$current(SELECTOR)` omits samples that are older than 150 seconds, or that a replacement of the pod has superseded.
Prometheus would return them for 5 minutes if it was down when their series ended. The age allows for a scrape interval
of 2 minutes. Without the label `pod`, only the age counts. tools/grafana/selection.py does the like for the dashboards.
*/}}
{{- define "raftq.alertExpression" -}}
{{- $root := first . -}}
{{- $expression := last . | trim -}}
{{- $name := include "raftq.instance" $root -}}
{{- $namespace := printf "namespace=%q" $root.Release.Namespace -}}
{{- $named := dict -}}
{{- range list "cluster" "raftq_cluster" "exported_cluster" -}}
{{- $_ := set $named . (printf "{%s,%s=%q}" $namespace . $name) -}}
{{- end -}}
{{- $nameOrEmpty := printf "%s|" (regexQuoteMeta $name) -}}
{{- $release := printf "%s,raftq_cluster=~%q,exported_cluster=~%q" $namespace $nameOrEmpty $nameOrEmpty -}}
{{- $current := `(${1}} and (topk without (instance, raftq_cluster) (1, timestamp(${1}})) or timestamp(${1},pod=""})) > time() - 150)` -}}
{{- $absent := printf "absent(${1}%s) unless on () (${1}%s or ${1}%s)" $named.cluster $named.raftq_cluster $named.exported_cluster -}}
{{- $expression = regexReplaceAll `\$current\((\w+\{[^}]*)\}\)` $expression $current -}}
{{- $expression = regexReplaceAll `\$absent\((\w+)\)` $expression $absent -}}
(
  {{- replace "$release" $release $expression | nindent 2 }}
)
and on (cluster) (
  label_replace(vector(1), "cluster", {{ quote $name }}, "", "")
  or last_over_time(raftq_term{{ $named.raftq_cluster }}[1h])
  or last_over_time(raftq_term{{ $named.exported_cluster }}[1h])
)
{{ end -}}
