{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- if and .Values.auth.tokenReview .Values.rbac.create -}}
{{- /* These objects are cluster-wide, so their name includes the namespace. Neither part can contain a dot. */ -}}
{{- $name := printf "%s.%s-token-review" .Release.Namespace (include "raftq.name" .) -}}
# To ask whether a service account token is still valid. The built-in ClusterRole system:auth-delegator would also let
# the agents query the permissions of every user.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
rules:
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name | quote }}
{{ include "raftq.subjects" . }}
{{- end }}
{{- end }}
