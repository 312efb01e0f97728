{{/*
Support for upgrades from earlier versions of this chart, whose values keep their meaning. Most of this file concerns
the first 0.1.0 release, whose chart has the ConfigMap NAME-birth.
*/}}

{{/* Add the values that earlier versions lacked, and convert those whose name or default has changed. */}}
{{- define "raftq.completeValues" -}}
{{- include "raftq.addMissing" (list .Values (include "raftq.laterValues" . | fromYaml)) -}}
{{- include "raftq.earlierToken" . -}}
{{- include "raftq.earlierPeersSecret" . -}}
{{- $policy := .Values.networkPolicy -}}
{{- $_ := set $policy "isRequested" (empty $policy.enabled | not) -}}
{{- if kindIs "invalid" $policy.enabled }}{{ $_ := set $policy "enabled" (include "raftq.isEarlier" . | empty) }}{{ end -}}
{{- if include "raftq.isEarlier" . -}}
{{- if gt (include "raftq.name" . | len) 49 -}}
{{- $_ := set .Values.directRoute "enabled" false -}}{{/* NAME-leader-direct would be too long */}}
{{- end -}}
{{- range $own := list "leaderAnnotations" "followersAnnotations" -}}
{{- $all := deepCopy ($.Values.service.annotations | default dict) -}}
{{- $_ := set $.Values.service $own (mergeOverwrite $all (index $.Values.service $own | default dict)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Recursively add missing keys to a map. An existing `labels` map is left as it is. Arguments: map, defaults. */}}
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

{{/* Return the defaults of the values that the templates need but that an earlier version of the chart lacked. */}}
{{- define "raftq.laterValues" -}}
externalScaling: false
ordinalsStart: 0
leaseReads: false
directRoute: {enabled: true}
bridge: {}
labelHoldSeconds: 15
leaderServices: {enabled: false, namespaces: []}
releaseLeases: []
service: {directType: ClusterIP}
auth: {reads: false, adminToken: false, metricsToken: false, tokenReview: false}
tls: {enabled: false, only: false}
limits: {}
rbac: {cli: {create: false}}
networkPolicy:
  egress: {enabled: false, apiServerPorts: [443, 6443, 8443]}
leaderPorts: []
proxy: {ports: [], metricsPort: 7481}
monitoring:
  enabled: false
  labels: {}
  podMonitor: {enabled: false, scheme: http}
  prometheusRule: {enabled: false}
  grafanaDashboard: {create: false, labels: {grafana_dashboard: "1"}}
drainSeconds: 3
{{- end -}}

{{/*
Return a map from the deprecated names of the agent's settings to their current names, as in config/legacy_settings.py.
*/}}
{{- define "raftq.renamedSettings" -}}
application_signal: application_status_source
birth_replicas: initial_cluster_size
maximum_election_ms: maximum_election_timeout_ms
minimum_election_ms: minimum_election_timeout_ms
{{- end -}}

{{/*
Return "true" if this Helm release still has the ConfigMap NAME-birth of the first 0.1.0 release, or uses that version's
values `birth` or `token`. Otherwise return nothing.
*/}}
{{- define "raftq.isEarlier" -}}
{{- if .Values.running.isEarlier }}true{{ end -}}
{{- end -}}

{{/*
Convert the value `token` of the first 0.1.0 release to `auth`, and set the default of auth.enabled. In that version,
clients could write without an API token unless `token` or a setting of the agent configured one. An upgrade keeps that
behaviour.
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
Keep using the Secret NAME-peers, which the first 0.1.0 release created, because members with different shared secrets
reject each other. The Secret is used as long as it exists, unless the running pods do not mount it.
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

{{/* Return a non-empty string if the pods of a StatefulSet mount a Secret. Arguments: StatefulSet, Secret name. */}}
{{- define "raftq.mountsSecret" -}}
{{- range (index . 0).spec.template.spec.volumes -}}
{{- if eq (index $ 1) (dig "secret" "secretName" "" .) }}true{{ end -}}
{{- end -}}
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
Return a non-empty string if extraEnv sets a variable. The first 0.1.0 release allowed extraEnv to set some variables
that this chart sets by default. Arguments: context, variable name.
*/}}
{{- define "raftq.isGiven" -}}
{{- range (index . 0).Values.extraEnv }}{{ if eq .name (index $ 1) }}true{{ end }}{{ end -}}
{{- end -}}

{{/*
Return the name of one of the chart's volumes, with the prefix `raftq-` if extraVolumes uses the same name. The first
0.1.0 release did not reserve these names. Arguments: context, volume name.
*/}}
{{- define "raftq.volume" -}}
{{- $name := index . 1 -}}
{{- range (index . 0).Values.extraVolumes -}}
{{- if eq .name (index $ 1) }}{{ $name = printf "raftq-%s" .name }}{{ end -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* Render the part of NOTES.txt about values whose name or meaning has changed. */}}
{{- define "raftq.earlierNotes" -}}
{{- $name := include "raftq.name" . -}}
{{- $shutdown := include "raftq.minimumGracePeriodSeconds" . | int -}}
{{- if lt (int .Values.terminationGracePeriodSeconds | default $shutdown) $shutdown }}

WARNING: terminationGracePeriodSeconds {{ .Values.terminationGracePeriodSeconds }} may be too short for a graceful shutdown, so the chart uses {{ include "raftq.gracePeriodSeconds" . }} instead.
Set the value to null to remove this warning.
{{- end }}
{{- if include "raftq.isEarlier" . }}

This Helm release still uses values or defaults from version 0.1.0 of the chart. They keep working, but you should
migrate as follows (CHANGELOG.md#upgrade-from-the-first-010-release):
{{- if .Values.auth.secretName }}
  - Set auth.secretName={{ .Values.auth.secretName }} and auth.reads={{ .Values.auth.reads }}. They replace the value `token`.
{{- else if not .Values.auth.enabled }}
  - Set auth.enabled=true to require the API token for writes. Until then, anyone who can reach port 7480 can change
    the data.
{{- end }}
{{- if not .Values.networkPolicy.enabled }}
  - Set networkPolicy.enabled=true to let only members connect to port 7400. If you have your own NetworkPolicies for
    these pods, read docs/network-policies.md first.
{{- end }}
{{- if .Values.extraContainers }}
  - Mount the volume kubernetes-api in all extraContainers that use the Kubernetes API. After the migration, they no
    longer get a service account token automatically.
{{- end }}
{{- with .Values.service.annotations }}
  - Copy service.annotations to service.leaderAnnotations and service.followersAnnotations. After the migration,
    service.annotations applies only to the Service {{ $name }}.
{{- end }}
{{- if eq .Values.peers.secretName (printf "%s-peers" $name) }}
  - Set peers.secretName={{ .Values.peers.secretName }} to keep the members' shared secret.
{{- end }}
  - Set token=null and birth=null to remove these deprecated values. The ConfigMap {{ $name }}-bootstrap replaces `birth`.
When you have set these values and all pods have been replaced, finish the migration with this command:
  kubectl --namespace {{ .Release.Namespace }} delete configmap {{ $name }}-birth
{{- end }}
{{- end -}}
