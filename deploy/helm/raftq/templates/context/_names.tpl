{{/* The names and labels of the chart's objects. */}}

{{/*
Return NAME, the prefix of all object names. In a subchart, NAME includes the chart's name or alias, so that two copies
of the chart get different names.
*/}}
{{- define "raftq.name" -}}
{{- .Values.fullnameOverride | default (.Chart.IsRoot | ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name)) -}}
{{- end -}}

{{/*
Return the value of the pod label app.kubernetes.io/instance, which is normally NAME. The first 0.1.0 release used the
Helm release's name even with fullnameOverride, and the selector of a StatefulSet is immutable. The value is therefore
read from the selector of the headless Service, which remains when the StatefulSet is replaced.
*/}}
{{- define "raftq.instance" -}}
{{- .Values.running.instance -}}
{{- end -}}

{{/*
Render the labels that select the agents' pods. They use NAME, which is unique in a namespace, because one Helm release
may contain this chart twice. These labels must never change, because Kubernetes rejects an upgrade that changes a
selector.
*/}}
{{- define "raftq.selector" -}}
app.kubernetes.io/name: raftq
app.kubernetes.io/instance: {{ include "raftq.instance" . | quote }}
{{- end -}}

{{- define "raftq.labels" -}}
{{ include "raftq.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service | quote }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | quote }}
{{- end -}}

{{/*
Return the name of the backup CronJob, which can have at most 52 characters. A shortened NAME gets a hash, because the
names of two copies of the chart may differ only at their end.
*/}}
{{- define "raftq.backupName" -}}
{{- $name := include "raftq.name" . -}}
{{- if gt (len $name) 45 }}{{ $name = printf "%s-%s" (trunc 36 $name) (sha256sum $name | trunc 8) }}{{ end -}}
{{- printf "%s-backup" $name -}}
{{- end -}}

{{/*
Render the labels of the backup Jobs and their pods. `raftq doctor` finds them by the name and the instance. Their
name differs from the agents', so that no Service and no PodDisruptionBudget selects the pods.
*/}}
{{- define "raftq.backupLabels" -}}
app.kubernetes.io/name: raftq-backup
app.kubernetes.io/instance: {{ include "raftq.instance" . | quote }}
app.kubernetes.io/component: backup
{{- end -}}

{{/* Render the labels that select the node proxies' pods. As with the backup job, their name differs from the agents'. */}}
{{- define "raftq.nodeProxySelector" -}}
app.kubernetes.io/name: raftq-node-proxy
app.kubernetes.io/instance: {{ include "raftq.instance" . | quote }}
{{- end -}}

{{- define "raftq.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (ternary (include "raftq.name" .) "default" .Values.serviceAccount.create) -}}
{{- end -}}

{{/*
Return the name of one of the chart's volumes, with the prefix `raftq-` if extraVolumes uses the same name.
Arguments: context, volume name.
*/}}
{{- define "raftq.volume" -}}
{{- $name := index . 1 -}}
{{- range (index . 0).Values.extraVolumes -}}
{{- if eq .name (index $ 1) }}{{ $name = printf "raftq-%s" .name }}{{ end -}}
{{- end -}}
{{- $name -}}
{{- end -}}
