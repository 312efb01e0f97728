{{/* Add the defaults of the values that are missing, or that depend on the running Helm release. */}}
{{- define "raftq.completeValues" -}}
{{- include "raftq.addMissing" (list .Values (include "raftq.laterValues" . | fromYaml)) -}}
{{- range $key, $default := include "raftq.nodeProxyMaps" . | fromYaml -}}
{{- if kindIs "invalid" (index $.Values.nodeProxy $key) }}{{ $_ := set $.Values.nodeProxy $key $default }}{{ end -}}
{{- end -}}
{{- if kindIs "invalid" .Values.auth.enabled }}{{ $_ := set .Values.auth "enabled" true }}{{ end -}}
{{- include "raftq.earlierPeersSecret" . -}}
{{- $policy := .Values.networkPolicy -}}
{{- $_ := set $policy "isRequested" (empty $policy.enabled | not) -}}
{{- if kindIs "invalid" $policy.enabled }}{{ $_ := set $policy "enabled" true }}{{ end -}}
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

{{/*
Return the defaults of the values that the templates need but may not get: those that an earlier version of the chart
lacked, and those that Helm removes if a values file has an empty key such as `service:`.
*/}}
{{- define "raftq.laterValues" -}}
image: {repository: localhost/raftq}
replicaCount: 3
roleLabel: role
log: {format: json, level: info}
persistence: {size: 1Gi, accessMode: ReadWriteOnce}
podDisruptionBudget: {enabled: true, maxUnavailable: 1}
peers: {authentication: secret}
serviceAccount: {create: true}
externalScaling: false
ordinalsStart: 0
leaseReads: false
directRoute: {enabled: true}
bridge: {}
labelHoldSeconds: 15
leaderServices: {enabled: false, namespaces: []}
releaseLeases: []
service: {port: 7480, type: ClusterIP, leaderType: ClusterIP, directType: ClusterIP, leaderSpec: {}}
auth: {reads: false, adminToken: false, metricsToken: false, tokenReview: false}
tls: {}
limits: {namespaceElections: 100, namespaceCandidates: 200}
rbac: {create: true, cli: {create: false}}
networkPolicy:
  egress: {enabled: false, apiServerPorts: [443, 6443, 8443]}
leaderPorts: []
proxy: {ports: [], metricsPort: 7481}
nodeProxy: {enabled: false}
monitoring:
  enabled: false
  labels: {}
  podMonitor: {scheme: http}
  prometheusRule: {}
  grafanaDashboard: {labels: {grafana_dashboard: "1"}}
drainSeconds: 3
restartOnConfigChange: true
backup:
  enabled: false
  schedule: "0 3 * * *"
  keep: 7
  resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 256Mi}}
  podLabels: {}
  podSpec: {}
{{- end -}}

{{/* Return the defaults under nodeProxy that apply only as a whole, so that the user can remove one of their keys. */}}
{{- define "raftq.nodeProxyMaps" -}}
nodeSelector: {kubernetes.io/os: linux}
resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 512Mi}}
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
