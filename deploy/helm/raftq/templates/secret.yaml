{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.earlierValues" . -}}
{{- if include "raftq.usesAuthSecret" . -}}
# Shared secret of the members and token of the clients. Rendered without data: the agents write it, and an upgrade must
# not reset it.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "raftq.authSecret" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
type: Opaque
{{- end }}
{{- $earlier := printf "%s-peers" (include "raftq.name" .) }}
{{- $secret := .Values.running.peersSecret }}
{{- if and $secret (eq .Values.peers.secretName $earlier) (eq .Release.Name (dig "annotations" "meta.helm.sh/release-name" "" $secret.metadata)) }}
---
# Shared secret of the members, made by release 8fbebe1. With its data, because Helm would remove what it once rendered.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $earlier | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
type: Opaque
data:
  {{- toYaml $secret.data | nindent 2 }}
{{- end }}
{{- end }}
