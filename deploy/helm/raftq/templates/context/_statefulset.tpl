{{/* The settings of the StatefulSet and its pods that depend on more than one value. */}}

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

{{/*
Return the number of pods. With externalScaling, this is the number in the running StatefulSet. The field cannot be
omitted, because Kubernetes would default it to 1.
*/}}
{{- define "raftq.replicas" -}}
{{- $running := .Values.running.statefulSet -}}
{{- dig "spec" "replicas" .Values.replicaCount (.Values.externalScaling | ternary $running dict) -}}
{{- end -}}

{{/* Return "true" if no pods run until the next upgrade. With externalScaling, they can return without one. */}}
{{- define "raftq.isStopped" -}}
{{- if not (or (int .Values.replicaCount) .Values.externalScaling) }}true{{ end -}}
{{- end -}}

{{- define "raftq.profile" -}}
{{- .Values.profile | default (include "raftq.applicationContainers" . | fromJsonArray | empty | ternary "fast" "steady") -}}
{{- end -}}

{{/*
Render the update strategy. A rolling update always gets a partition. Without the field `rollingUpdate`, Kubernetes
recreates a pod with a low ordinal from the old template, and version 1.37 deletes that pod again before it starts, for
ever. OnDelete never gets the field, which Kubernetes would reject, and which reused values may still contain.
*/}}
{{- define "raftq.updateStrategy" -}}
{{- $given := .Values.updateStrategy | default dict -}}
{{- if eq "OnDelete" ($given.type | default "") -}}
type: OnDelete
{{- else -}}
{{- $rolling := deepCopy ($given.rollingUpdate | default dict) -}}
{{- $_ := set $rolling "partition" (int $rolling.partition) -}}
{{- toYaml (dict "type" "RollingUpdate" "rollingUpdate" $rolling) -}}
{{- end -}}
{{- end -}}

{{/*
Return the eviction policy for pods that are not Ready. If the pods contain an application, such a pod can still be a
voter that the quorum needs.
*/}}
{{- define "raftq.evictionPolicy" -}}
{{- $given := .Values.podDisruptionBudget.unhealthyPodEvictionPolicy -}}
{{- $default := include "raftq.applicationContainers" . | fromJsonArray | empty | ternary "AlwaysAllow" "IfHealthyBudget" -}}
{{- kindIs "invalid" $given | ternary $default $given -}}
{{- end -}}

{{/* Return a YAML map from KEY to the name of the Secret that the agent's container mounts at /etc/raftq/KEY. */}}
{{- define "raftq.secrets" -}}
{{- if include "raftq.usesAuthSecret" . }}
auth: {{ include "raftq.authSecret" . | quote }}
{{- end }}
{{- if eq .Values.peers.authentication "tls" }}
peers: {{ include "raftq.certificateSecret" . | quote }}
{{- else if and (eq .Values.peers.authentication "secret") .Values.peers.secretName }}
peers: {{ .Values.peers.secretName | quote }}
{{- end }}
{{- with .Values.auth.secretName }}
token: {{ . | quote }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.isGenerated) }}
http-tls: {{ include "raftq.httpCertificateSecret" . | quote }}
{{- end }}
{{- end -}}
