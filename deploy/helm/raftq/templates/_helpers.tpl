{{/*
Return "true" unless `enabled` is false. The value is absent after `helm upgrade --reuse-values` from an earlier version
of the chart.
*/}}
{{- define "raftq.isEnabled" -}}
{{- if or .Values.enabled (kindIs "invalid" .Values.enabled) }}true{{ end -}}
{{- end -}}

{{/*
Return NAME, the prefix of all object names. In a subchart, NAME includes the chart's name or alias, so that two copies
of the chart get different names.
*/}}
{{- define "raftq.name" -}}
{{- .Values.fullnameOverride | default (.Chart.IsRoot | ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name)) -}}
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

{{- define "raftq.podAnnotations" -}}
{{- $own := set (include "raftq.pruneProtection" . | fromYaml) "kubectl.kubernetes.io/default-container" "agent" -}}
{{- mergeOverwrite $own (.Values.podAnnotations | default dict) | toYaml -}}
{{- end -}}

{{/*
Return the image reference. A packaged chart from `make release` pins its image by digest in a chart annotation. If the
digest were a value, `helm upgrade --reuse-values` would keep the old image.
*/}}
{{- define "raftq.image" -}}
{{- $repository := .Values.image.repository -}}
{{- $released := index (.Chart.Annotations | default dict) "raftq.io/image" | default "" -}}
{{- $tag := kindIs "invalid" .Values.image.tag | ternary "" .Values.image.tag | include "raftq.text" -}}
{{- if .Values.image.digest -}}
{{- printf "%s@%s" $repository .Values.image.digest -}}
{{- else if and (not $tag) (hasPrefix (printf "%s@" $repository) $released) -}}
{{- $released -}}
{{- else -}}
{{- printf "%s:%s" $repository ($tag | default .Chart.AppVersion) -}}
{{- end -}}
{{- end -}}

{{- define "raftq.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (ternary (include "raftq.name" .) "default" .Values.serviceAccount.create) -}}
{{- end -}}

{{/*
Return the number of pods. With externalScaling, this is the number in the running StatefulSet. The field cannot be
omitted, because Kubernetes would default it to 1.
*/}}
{{- define "raftq.replicas" -}}
{{- $running := .Values.running.statefulSet -}}
{{- dig "spec" "replicas" .Values.replicaCount (.Values.externalScaling | ternary $running dict) -}}
{{- end -}}

{{/* Render the environment variables that the chart sets for the agent. */}}
{{- define "raftq.environment" -}}
- name: RAFTQ_NAME
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
- name: RAFTQ_NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
- name: RAFTQ_POD_UID
  valueFrom:
    fieldRef:
      fieldPath: metadata.uid
- name: RAFTQ_SERVICE
  value: {{ printf "%s-headless" (include "raftq.name" .) | quote }}
{{- if not (include "raftq.isGiven" (list . "RAFTQ_KUBERNETES")) }}
- name: RAFTQ_KUBERNETES
  value: "on"
{{- end }}
- name: RAFTQ_INITIAL_CLUSTER_SIZE
  valueFrom:
    configMapKeyRef:
      name: {{ printf "%s-initial-cluster" (include "raftq.name" .) | quote }}
      key: size
- name: RAFTQ_FIRST_ORDINAL
  valueFrom:
    configMapKeyRef:
      name: {{ printf "%s-initial-cluster" (include "raftq.name" .) | quote }}
      key: first-ordinal
# Read from the pod's own label, because Kustomize may change that label.
- name: INSTANCE
  valueFrom:
    fieldRef:
      fieldPath: metadata.labels['app.kubernetes.io/instance']
- name: RAFTQ_POD_SELECTOR
  value: app.kubernetes.io/name=raftq,app.kubernetes.io/instance=$(INSTANCE)
- name: RAFTQ_LABEL_KEY
  value: {{ .Values.roleLabel | quote }}
{{- if .Values.directRoute.enabled }}
- name: RAFTQ_DIRECT_ROUTE
  value: {{ printf "%s-leader-direct" (include "raftq.name" .) | quote }}
- name: RAFTQ_DIRECT_ROUTE_PORTS
  value: {{ include "raftq.directPorts" . | quote }}
{{- end }}
{{- include "raftq.routingEnvironment" . }}
{{- if .Values.leaderServices.enabled }}
- name: RAFTQ_LEADER_SERVICES
  value: {{ join "," (include "raftq.servedNamespaces" . | fromJsonArray) | quote }}
{{- end }}
{{- with include "raftq.releasedLeases" . | fromJsonArray }}
- name: RAFTQ_RELEASE_LEASES
  value: {{ include "raftq.leaseSetting" . | quote }}
{{- end }}
- name: RAFTQ_POD_IPS
  valueFrom:
    fieldRef:
      fieldPath: status.podIPs
- name: RAFTQ_NODE_NAME
  valueFrom:
    fieldRef:
      fieldPath: spec.nodeName
- name: RAFTQ_PROFILE
  value: {{ include "raftq.profile" . | quote }}
- name: RAFTQ_LEASE_READS
  value: {{ .Values.leaseReads | ternary "on" "off" | quote }}
{{- with .Values.leaderPriority }}
{{- $priorities := list }}
{{- range $ordinal, $priority := . }}{{ $priorities = append $priorities (printf "%v=%d" $ordinal (int64 $priority)) }}{{ end }}
- name: RAFTQ_LEADER_PRIORITY
  value: {{ sortAlpha $priorities | join "," | quote }}
{{- end }}
{{- with .Values.leaderZone }}
- name: RAFTQ_LEADER_ZONE
  value: {{ . | quote }}
{{- end }}
{{- with .Values.applicationHealthCheck }}
- name: RAFTQ_APPLICATION_HEALTH_CHECK
  value: {{ . | quote }}
{{- end }}
{{- include "raftq.applicationEnvironment" . }}
{{- with .Values.clusterDomain }}
- name: RAFTQ_CLUSTER_DOMAIN
  value: {{ . | quote }}
{{- end }}
{{- if .Values.nofailover }}
- name: RAFTQ_CONFIG
  value: /etc/raftq/members/$(RAFTQ_NAME).toml
{{- end }}
{{ include "raftq.authEnvironment" . }}
{{- include "raftq.tlsEnvironment" . }}
{{- include "raftq.limitEnvironment" . }}
- name: RAFTQ_LOG_FORMAT
  value: {{ .Values.log.format | quote }}
- name: RAFTQ_LOG_LEVEL
  value: {{ .Values.log.level | quote }}
{{- end -}}

{{/* Render the agent's environment variables for the limits that are not 0. */}}
{{- define "raftq.limitEnvironment" -}}
{{- $variables := dict
  "namespaceElections" "RAFTQ_NAMESPACE_ELECTION_LIMIT"
  "namespaceCandidates" "RAFTQ_NAMESPACE_CANDIDATE_LIMIT"
  "namespaceJoinsPerSecond" "RAFTQ_NAMESPACE_JOIN_LIMIT"
  "clientRequestsPerSecond" "RAFTQ_CLIENT_REQUEST_LIMIT"
  "clientConnections" "RAFTQ_CLIENT_CONNECTION_LIMIT"
-}}
{{- range $key, $variable := $variables }}
{{- with get $.Values.limits $key | int64 }}
- name: {{ $variable }}
  value: {{ . | quote }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "raftq.profile" -}}
{{- .Values.profile | default (include "raftq.applicationContainers" . | fromJsonArray | empty | ternary "fast" "steady") -}}
{{- end -}}

{{/* Run the checks that values.schema.json cannot express. Each failure message gives the remedy. */}}
{{- define "raftq.validate" -}}
{{- $name := include "raftq.name" . -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) -}}
{{- fail (printf "invalid name %q: Services and pods are named after it, so it must begin with a letter, must not end with a hyphen, and must consist of at most 49 lower-case letters, digits and hyphens (52 with directRoute.enabled=false). Set fullnameOverride to a valid name" $name) -}}
{{- end -}}
{{- if and .Values.directRoute.enabled (gt (len $name) 49) -}}
{{- fail (printf "the name %q has %d characters, but the limit is 49, because the Service name %[1]s-leader-direct would be too long. Set directRoute.enabled=false, which allows 52 characters, or choose a shorter fullnameOverride if this is a new Helm release" $name (len $name)) -}}
{{- end -}}
{{- /* All copies of this chart in a Helm release share the object .Release. */ -}}
{{- $copies := get .Release "raftqCopies" | default dict -}}
{{- if ne .Template.BasePath (get $copies $name | default .Template.BasePath) -}}
{{- fail (printf "two copies of this chart in this Helm release have the same name %q; set a different fullnameOverride for one of them" $name) -}}
{{- end -}}
{{- $_ := set .Release "raftqCopies" (merge (dict $name .Template.BasePath) $copies) -}}
{{- if and .Values.nofailover .Values.replicaCount (ge (mul 2 (len .Values.nofailover)) (int .Values.replicaCount)) -}}
{{- fail (printf "nofailover lists %d of %d members, but must list fewer than half, so that every quorum contains a member that can become the leader" (len .Values.nofailover) (int .Values.replicaCount)) -}}
{{- end -}}
{{- range $ordinal := .Values.nofailover -}}
{{- if hasKey ($.Values.leaderPriority | default dict) (toString $ordinal) -}}
{{- fail (printf "leaderPriority contains the ordinal %v, but nofailover prevents that pod from becoming the leader; remove the ordinal from one of the two values" $ordinal) -}}
{{- end -}}
{{- end -}}
{{- include "raftq.validateAuth" . -}}
{{- include "raftq.validateTls" . -}}
{{- include "raftq.validateProxy" . -}}
{{- range concat (.Values.extraVolumes | default list) (.Values.extraVolumeMounts | default list) -}}
{{- if has .name (list "data" "peers" "token") -}}
{{- fail (printf "extraVolumes or extraVolumeMounts uses the volume name %q, which is reserved for the chart; choose another name" .name) -}}
{{- end -}}
{{- end -}}
{{- include "raftq.validateExtraClaimNames" . -}}
{{- include "raftq.validateUpgrade" . -}}
{{- $taken := list "statefulset.kubernetes.io/pod-name" "apps.kubernetes.io/pod-index" "controller-revision-hash" -}}
{{- $taken = concat $taken (keys (include "raftq.labels" . | fromYaml)) -}}
{{- if has .Values.roleLabel $taken -}}
{{- fail (printf "roleLabel %q is a label that the chart or Kubernetes already uses; choose another key" .Values.roleLabel) -}}
{{- end -}}
{{- range $key := keys (.Values.podLabels | default dict) | sortAlpha -}}
{{- if eq $key $.Values.roleLabel -}}
{{- fail (printf "podLabels sets %q, which the agents use to label the leader: use another key, or change roleLabel if the agents are not running yet" $key) -}}
{{- end -}}
{{- if has $key $taken -}}
{{- fail (printf "podLabels sets %q, which the chart or Kubernetes sets: use another key" $key) -}}
{{- end -}}
{{- end -}}
{{- range $key := keys (.Values.podAnnotations | default dict) | sortAlpha -}}
{{- if hasPrefix "raftq.io/" $key -}}
{{- fail (printf "podAnnotations sets %q, but the prefix raftq.io/ is reserved for raftq's own annotations: use another key" $key) -}}
{{- end -}}
{{- end -}}
{{- $environment := list -}}
{{- range include "raftq.environment" . | fromYamlArray -}}
{{- $environment = append $environment .name -}}
{{- end -}}
{{- $fixed := dict "RAFTQ_HTTP_PORT" "--http-port" "RAFTQ_RAFT_PORT" "--raft-port" "RAFTQ_DATA" "--data" -}}
{{- range .Values.extraEnv -}}
{{- if hasKey $fixed .name -}}
{{- fail (printf "extraEnv sets %s, but the chart's ports, probes and volume rely on the default of this setting: remove the variable" .name) -}}
{{- end -}}
{{- if has .name $environment -}}
{{- fail (printf "extraEnv sets %s, which the chart already sets: use the corresponding chart value, or override the setting in extraArgs" .name) -}}
{{- end -}}
{{- end -}}
{{- range .Values.extraArgs -}}
{{- if has (splitList "=" . | first) (values $fixed) -}}
{{- fail (printf "extraArgs sets %s, but the chart's ports, probes and volume rely on the default of this setting: remove the option" .) -}}
{{- end -}}
{{- end -}}
{{- range concat (.Values.extraContainers | default list) (.Values.extraInitContainers | default list) -}}
{{- $container := .name -}}
{{- range .ports -}}
{{- if has .name (list "http" "raft") -}}
{{- fail (printf (print
  "extraContainers or extraInitContainers: the container %[1]s has a port named %[2]q, but the Services and probes use "
  "that name for the agent's port; rename your port, for example to \"web\", also in the container's probes and in "
  "leaderPorts. Its number can stay"
) $container .name) -}}
{{- end -}}
{{- end -}}
{{- if eq .name "agent" -}}
{{- fail "extraContainers or extraInitContainers: the container name \"agent\" is reserved for the raftq agent; rename your container" -}}
{{- end -}}
{{- end -}}
{{- range .Values.extraInitContainers -}}
{{- if and (eq "Always" (.restartPolicy | default "")) (semverCompare "<1.29.0-0" $.Capabilities.KubeVersion.Version) -}}
{{- fail (printf "extraInitContainers: %s has restartPolicy Always, which Kubernetes ignores before 1.29, so the agent would never start; move it to extraContainers" .name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Return the namespaces with leader Services as a JSON list. Names are trimmed and empty names are dropped, because `--set
'leaderServices.namespaces={shop, pay}'` keeps the space, and `{}` produces an empty name. The list is sorted, so that
reordering it does not restart the pods.
*/}}
{{- define "raftq.servedNamespaces" -}}
{{- $names := list -}}
{{- range .Values.leaderServices.namespaces }}{{ $names = append $names (trim .) }}{{ end -}}
{{- $names | compact | uniq | sortAlpha | default (list .Release.Namespace) | toJson -}}
{{- end -}}

{{/* Return the namespaces that get the Role NAME-programs, as a JSON list. */}}
{{- define "raftq.singletonNamespaces" -}}
{{- $names := list -}}
{{- range .Values.rbac.singletonNamespaces }}{{ $names = append $names (trim .) }}{{ end -}}
{{- $names | compact | uniq | sortAlpha | toJson -}}
{{- end -}}
