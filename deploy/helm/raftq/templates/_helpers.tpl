{{/* Empty if `enabled` is false. The value is absent after `helm upgrade --reuse-values` from an earlier chart. */}}
{{- define "raftq.isEnabled" -}}
{{- if or .Values.enabled (kindIs "invalid" .Values.enabled) }}true{{ end -}}
{{- end -}}

{{/* NAME, the prefix of all object names. As a part of another chart: with the alias, so that two copies differ. */}}
{{- define "raftq.name" -}}
{{- .Values.fullnameOverride | default (.Chart.IsRoot | ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name)) -}}
{{- end -}}

{{/*
Selector of the cluster's pods. By NAME, which is unique in a namespace: one release may contain this chart twice.
It must never change: Kubernetes rejects an upgrade that changes a selector.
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
OpenShift assigns users itself, and rejects pods that name others. `null` in the values of a parent chart takes no
default away, so it is left out here.
*/}}
{{- define "raftq.podSecurityContext" -}}
{{- $context := .Values.podSecurityContext -}}
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" -}}
{{- range $name := list "runAsUser" "runAsGroup" "fsGroup" -}}
{{- if eq (dig $name 0 $context | int64) 65532 -}}
{{- $context = omit $context $name -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toYaml $context -}}
{{- end -}}

{{/*
A released chart names its image by digest, in an annotation: `helm upgrade --reuse-values` keeps values, and with one of
them the old image.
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

{{/* Number of pods. A StatefulSet without it has one. */}}
{{- define "raftq.replicas" -}}
{{- $running := .Values.running.statefulSet -}}
{{- dig "spec" "replicas" .Values.replicaCount (.Values.externalScaling | ternary $running dict) -}}
{{- end -}}

{{/* Environment variables of the agent that the chart sets. */}}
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
# From the pod's own label, which kustomize may change.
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
- name: RAFTQ_LOG_FORMAT
  value: {{ .Values.log.format | quote }}
- name: RAFTQ_LOG_LEVEL
  value: {{ .Values.log.level | quote }}
{{- end -}}

{{- define "raftq.profile" -}}
{{- .Values.profile | default (include "raftq.applicationContainers" . | fromJsonArray | empty | ternary "fast" "steady") -}}
{{- end -}}

{{/* Namespace, labels and annotations of one Service: context, component, and the labels and annotations of its own. */}}
{{- define "raftq.serviceMetadata" -}}
{{- $component := dict "app.kubernetes.io/component" (index . 1) -}}
namespace: {{ (index . 0).Release.Namespace | quote }}
labels:
  {{- mergeOverwrite (include "raftq.labels" (index . 0) | fromYaml) $component (index . 2 | default dict) | toYaml | nindent 2 }}
{{- with index . 3 }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* IP families in the spec of a Service, if set. */}}
{{- define "raftq.ipFamilies" -}}
{{- with .Values.service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
{{- end }}
{{- with .Values.service.ipFamilies }}
  ipFamilies:
    {{- toYaml . | nindent 4 }}
{{- end }}
{{- end -}}

{{/* Ports of the Services for clients. */}}
{{- define "raftq.ports" -}}
- name: http
  port: {{ .Values.service.port }}
  targetPort: http
  appProtocol: http
{{- with .Values.service.extraPorts }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* Ports of the Services for clients, as the leader writes them into its EndpointSlice: NAME=PORT/PROTOCOL in the pod. */}}
{{- define "raftq.directPorts" -}}
{{- $named := dict "http" 7480 "raft" 7400 -}}
{{- range concat (.Values.extraContainers | default list) (.Values.extraInitContainers | default list) -}}
{{- range .ports -}}
{{- $_ := set $named (.name | default "") .containerPort -}}
{{- end -}}
{{- end -}}
{{- $ports := list "http=7480" -}}
{{- range .Values.service.extraPorts -}}
{{- $target := .targetPort | default .port -}}
{{- if kindIs "string" $target -}}
{{- if not (hasKey $named $target) -}}
{{- fail (printf "service.extraPorts: no container has the port %q, to which %q leads; name a port of extraContainers, or give its number" $target .name) -}}
{{- end -}}
{{- $target = get $named $target -}}
{{- end -}}
{{- $ports = append $ports (printf "%s=%d/%s" .name (int $target) (.protocol | default "TCP")) -}}
{{- end -}}
{{- join "," $ports -}}
{{- end -}}

{{/* Checks that values.schema.json cannot express. Each fails with a message that says what to do. */}}
{{- define "raftq.validate" -}}
{{- $name := include "raftq.name" . -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) -}}
{{- fail (printf "invalid name %q: Services and pods are named after it, so it must have at most 49 lower-case letters, digits and hyphens (52 with directRoute.enabled=false) and begin with a letter (set fullnameOverride)" $name) -}}
{{- end -}}
{{- if and .Values.directRoute.enabled (gt (len $name) 49) -}}
{{- fail (printf "name %q has %d characters, and the Service %[1]s-leader-direct allows only 49: set directRoute.enabled=false, which allows 52, or for a new release a shorter fullnameOverride" $name (len $name)) -}}
{{- end -}}
{{- /* All copies of this chart in a release share the object .Release. */ -}}
{{- $copies := get .Release "raftqCopies" | default dict -}}
{{- if ne .Template.BasePath (get $copies $name | default .Template.BasePath) -}}
{{- fail (printf "name %q: two copies of this chart in this release have the same name; set another fullnameOverride for one of them" $name) -}}
{{- end -}}
{{- $_ := set .Release "raftqCopies" (merge (dict $name .Template.BasePath) $copies) -}}
{{- if and .Values.nofailover .Values.replicaCount (ge (mul 2 (len .Values.nofailover)) (int .Values.replicaCount)) -}}
{{- fail (printf "nofailover: %d of %d members never lead; it must be less than half, so that each quorum contains a member that can" (len .Values.nofailover) (int .Values.replicaCount)) -}}
{{- end -}}
{{- range $ordinal := .Values.nofailover -}}
{{- if hasKey ($.Values.leaderPriority | default dict) (toString $ordinal) -}}
{{- fail (printf "leaderPriority names pod %v, which never leads (nofailover)" $ordinal) -}}
{{- end -}}
{{- end -}}
{{- include "raftq.validateAuth" . -}}
{{- range concat (.Values.extraVolumes | default list) (.Values.extraVolumeMounts | default list) -}}
{{- if has .name (list "data" "peers" "token") -}}
{{- fail (printf "extraVolumes and extraVolumeMounts: the volume name %q is used by the chart" .name) -}}
{{- end -}}
{{- end -}}
{{- include "raftq.validateExtraClaimNames" . -}}
{{- include "raftq.validateUpgrade" . -}}
{{- $taken := list "statefulset.kubernetes.io/pod-name" "apps.kubernetes.io/pod-index" "controller-revision-hash" -}}
{{- $taken = concat $taken (keys (include "raftq.labels" . | fromYaml)) -}}
{{- if has .Values.roleLabel $taken -}}
{{- fail (printf "roleLabel %q: this label already selects or identifies the pods; choose another key" .Values.roleLabel) -}}
{{- end -}}
{{- range $key := keys (.Values.podLabels | default dict) | sortAlpha -}}
{{- if eq $key $.Values.roleLabel -}}
{{- fail (printf "podLabels sets %q, which the agents use to label the leader: use another key, or change roleLabel" $key) -}}
{{- end -}}
{{- if has $key $taken -}}
{{- fail (printf "podLabels sets %q, which the chart or Kubernetes sets: use another key" $key) -}}
{{- end -}}
{{- end -}}
{{- range $key := keys (.Values.podAnnotations | default dict) | sortAlpha -}}
{{- if hasPrefix "raftq.io/" $key -}}
{{- fail (printf "podAnnotations sets %q: annotations with the prefix raftq.io/ are written by the agents" $key) -}}
{{- end -}}
{{- end -}}
{{- $environment := list -}}
{{- range include "raftq.environment" . | fromYamlArray -}}
{{- $environment = append $environment .name -}}
{{- end -}}
{{- $fixed := dict "RAFTQ_HTTP_PORT" "--http-port" "RAFTQ_RAFT_PORT" "--raft-port" "RAFTQ_DATA" "--data" -}}
{{- range .Values.extraEnv -}}
{{- if hasKey $fixed .name -}}
{{- fail (printf "extraEnv sets %s, but the ports, probes and volume of this chart rely on its default" .name) -}}
{{- end -}}
{{- if has .name $environment -}}
{{- fail (printf "extraEnv sets %s, which the chart sets: use the corresponding value, or extraArgs" .name) -}}
{{- end -}}
{{- end -}}
{{- range .Values.extraArgs -}}
{{- if has (splitList "=" . | first) (values $fixed) -}}
{{- fail (printf "extraArgs sets %s, but the ports, probes and volume of this chart rely on its default" .) -}}
{{- end -}}
{{- end -}}
{{- range concat (.Values.extraContainers | default list) (.Values.extraInitContainers | default list) -}}
{{- $container := .name -}}
{{- range .ports -}}
{{- if has .name (list "http" "raft") -}}
{{- fail (printf "extraContainers, extraInitContainers: rename the port %[2]q of %[1]s: Services and probes use this name for the agent's port" $container .name) -}}
{{- end -}}
{{- end -}}
{{- if eq .name "agent" -}}
{{- fail "extraContainers, extraInitContainers: rename the container \"agent\": this is the name of the agent's container" -}}
{{- end -}}
{{- end -}}
{{- range .Values.extraInitContainers -}}
{{- if and (eq "Always" (.restartPolicy | default "")) (semverCompare "<1.29.0-0" $.Capabilities.KubeVersion.Version) -}}
{{- fail (printf "extraInitContainers: %s has restartPolicy Always, which Kubernetes ignores before 1.29, so the agent would never start; move it to extraContainers" .name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Namespaces with leader Services, as JSON. `--set 'leaderServices.namespaces={shop, pay}'` leaves the space in the second
one, and `{}` makes an empty name. Sorted, so that another order does not restart the pods.
*/}}
{{- define "raftq.servedNamespaces" -}}
{{- $names := list -}}
{{- range .Values.leaderServices.namespaces }}{{ $names = append $names (trim .) }}{{ end -}}
{{- $names | compact | uniq | sortAlpha | default (list .Release.Namespace) | toJson -}}
{{- end -}}
