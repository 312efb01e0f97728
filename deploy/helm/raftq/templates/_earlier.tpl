{{/*
Upgrades from earlier releases of this chart: 8fbebe1 and 530d61d, both called 0.1.0. Their values keep their meaning.

Each template checks `raftq.isEnabled` and then includes `raftq.earlierValues`. After it, `.Values` has what the other
templates expect, also with the values file of an earlier release, or with `helm upgrade --reuse-values`, which leaves out
all values that are new.

All templates share `.Values`, so this is done once, and what was looked up in the cluster is kept there as `running`:
Helm takes about half a second for each look-up.
*/}}
{{- define "raftq.earlierValues" -}}
{{- if not (hasKey .Values "running") -}}
{{- include "raftq.lookUp" . -}}
{{- include "raftq.completeValues" . -}}
{{- end -}}
{{- end -}}

{{- define "raftq.lookUp" -}}
{{- $name := include "raftq.name" . -}}
{{- $service := ne $name .Release.Name | ternary (lookup "v1" "Service" .Release.Namespace (printf "%s-headless" $name)) dict -}}
{{- $running := dict "instance" (dig "spec" "selector" "app.kubernetes.io/instance" $name $service) -}}
{{- $record := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-birth" $name) -}}
{{- $_ := set $running "isEarlier" (or .Values.birth .Values.token $record | empty | not) -}}
{{- $_ := set $running "peersSecret" (lookup "v1" "Secret" .Release.Namespace (printf "%s-peers" $name)) -}}
{{- $_ := set $running "statefulSet" (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) -}}
{{- $_ := set .Values "running" $running -}}
{{- end -}}

{{- define "raftq.completeValues" -}}
{{- include "raftq.addMissing" (list .Values (include "raftq.laterValues" . | fromYaml)) -}}
{{- include "raftq.earlierToken" . -}}
{{- include "raftq.earlierPeersSecret" . -}}
{{- $policy := .Values.networkPolicy -}}
{{- if kindIs "invalid" $policy.enabled }}{{ $_ := set $policy "enabled" (include "raftq.isEarlier" . | empty) }}{{ end -}}
{{- if include "raftq.isEarlier" . -}}
{{- if gt (include "raftq.name" . | len) 49 -}}
{{- $_ := set .Values.directRoute "enabled" false -}}{{/* the name of its Service would be too long */}}
{{- end -}}
{{- range $own := list "leaderAnnotations" "followersAnnotations" -}}
{{- $all := deepCopy ($.Values.service.annotations | default dict) -}}
{{- $_ := set $.Values.service $own (mergeOverwrite $all (index $.Values.service $own | default dict)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Add what a map lacks: map, defaults. Labels are complete if there are any. */}}
{{- define "raftq.addMissing" -}}
{{- $values := index . 0 -}}
{{- range $key, $default := index . 1 -}}
{{- $value := index $values $key -}}
{{- if kindIs "invalid" $value -}}
{{- $_ := set $values $key $default -}}
{{- else if and (kindIs "map" $default) (ne $key "labels") -}}
{{- include "raftq.addMissing" (list $value $default) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Defaults of the values that an earlier release did not have, as far as templates need them. */}}
{{- define "raftq.laterValues" -}}
externalScaling: false
ordinalsStart: 0
leaseReads: false
directRoute: {enabled: true}
leaderServices: {enabled: false, namespaces: []}
releaseLeases: []
service: {directType: ClusterIP}
auth: {reads: false}
networkPolicy: {}
monitoring:
  podMonitor: {enabled: false, scheme: http}
  prometheusRule: {enabled: false}
  grafanaDashboard: {create: false, labels: {grafana_dashboard: "1"}}
podDisruptionBudget: {unhealthyPodEvictionPolicy: AlwaysAllow}
drainSeconds: 3
{{- end -}}

{{/* Current names of the agent's settings by their earlier names, as in agent/earlier_settings.py. */}}
{{- define "raftq.renamedSettings" -}}
application_signal: application_status_source
birth_replicas: initial_cluster_size
maximum_election_ms: maximum_election_timeout_ms
minimum_election_ms: minimum_election_timeout_ms
{{- end -}}

{{/* Not empty if 8fbebe1 installed this release, or if it uses values of 8fbebe1. */}}
{{- define "raftq.isEarlier" -}}
{{- if .Values.running.isEarlier }}true{{ end -}}
{{- end -}}

{{/*
8fbebe1 had `token` instead of `auth`. Without a token there, or a setting of the agent that names one, clients could write
without it, and still can.
*/}}
{{- define "raftq.earlierToken" -}}
{{- $auth := .Values.auth -}}
{{- with .Values.token -}}
{{- if .secretName -}}
{{- $_ := set $auth "secretName" ($auth.secretName | default .secretName) -}}
{{- $_ := set $auth "reads" (or $auth.reads .reads | default false) -}}
{{- end -}}
{{- end -}}
{{- if kindIs "invalid" $auth.enabled -}}
{{- $named := or $auth.secretName (include "raftq.setting" (list . "token_file" "")) (include "raftq.setting" (list . "config" "")) -}}
{{- $_ := set $auth "enabled" (or $named (not (include "raftq.isEarlier" .)) | empty | not) -}}
{{- end -}}
{{- end -}}

{{/*
8fbebe1 made the Secret NAME-peers. Members with another one would reject each other, so it is used as long as it exists,
unless the running pods do without it.
*/}}
{{- define "raftq.earlierPeersSecret" -}}
{{- $name := include "raftq.name" . -}}
{{- $earlier := printf "%s-peers" $name -}}
{{- if and (eq .Values.peers.authentication "secret") (not .Values.peers.secretName) .Values.running.peersSecret -}}
{{- $running := .Values.running.statefulSet -}}
{{- if or (not $running) (include "raftq.mountsSecret" (list $running $earlier)) -}}
{{- $_ := set .Values.peers "secretName" $earlier -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Not empty if the pods of a StatefulSet mount a Secret. */}}
{{- define "raftq.mountsSecret" -}}
{{- range (index . 0).spec.template.spec.volumes -}}
{{- if eq (index $ 1) (dig "secret" "secretName" "" .) }}true{{ end -}}
{{- end -}}
{{- end -}}

{{/*
Value of the pods' label app.kubernetes.io/instance: NAME. 8fbebe1 used the release's name, and a StatefulSet keeps its
selector. The Service has it too, and stays when the StatefulSet is replaced.
*/}}
{{- define "raftq.instance" -}}
{{- .Values.running.instance -}}
{{- end -}}

{{/* Not empty if extraEnv has a variable: context, name. 8fbebe1 left some to it that the chart sets today. */}}
{{- define "raftq.isGiven" -}}
{{- range (index . 0).Values.extraEnv }}{{ if eq .name (index $ 1) }}true{{ end }}{{ end -}}
{{- end -}}

{{/* Name of a volume of the chart: context, name. 8fbebe1 left some names to extraVolumes. */}}
{{- define "raftq.volume" -}}
{{- $name := index . 1 -}}
{{- range (index . 0).Values.extraVolumes -}}
{{- if eq .name (index $ 1) }}{{ $name = printf "raftq-%s" .name }}{{ end -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* What NOTES.txt says about values that have another name or meaning today. */}}
{{- define "raftq.earlierNotes" -}}
{{- $name := include "raftq.name" . -}}
{{- $shutdown := include "raftq.minimumGracePeriodSeconds" . | int -}}
{{- if lt (int .Values.terminationGracePeriodSeconds | default $shutdown) $shutdown }}

WARNING: terminationGracePeriodSeconds {{ .Values.terminationGracePeriodSeconds }} is too short for an orderly stop, so the pods have {{ include "raftq.gracePeriodSeconds" . }}. Set it to null.
{{- end }}
{{- if include "raftq.isEarlier" . }}

This release uses values of an earlier chart, which keep their meaning. Replace them by these:
{{- if .Values.auth.secretName }}
  auth.secretName={{ .Values.auth.secretName }}, auth.reads={{ .Values.auth.reads }} (before: token)
{{- else if not .Values.auth.enabled }}
  auth.enabled=true to require a token for writes. With false, as now, anyone who reaches port 7480 may change the document
{{- end }}
{{- if not .Values.networkPolicy.enabled }}
  networkPolicy.enabled=true to let only members reach port 7400. It opens all other ports, whatever your own policies say
{{- end }}
{{- if .Values.extraContainers }}
  extraContainers: mount the volume kubernetes-api where they need the Kubernetes API. They have a token until then
{{- end }}
{{- with .Values.service.annotations }}
  service.leaderAnnotations, service.followersAnnotations (before: service.annotations for all three Services)
{{- end }}
{{- if eq .Values.peers.secretName (printf "%s-peers" $name) }}
  peers.secretName={{ .Values.peers.secretName }}
{{- end }}
  token=null, birth=null: without effect, ConfigMap {{ $name }}-bootstrap decides how a cluster is created
When all pods are replaced and these values are set: kubectl --namespace {{ .Release.Namespace }} delete configmap {{ $name }}-birth
{{- end }}
{{- end -}}
