{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- if .Values.rbac.create -}}
{{- $name := printf "%s-programs" (include "raftq.name" .) -}}
{{- range $namespace := include "raftq.singletonNamespaces" . | fromJsonArray }}
---
# Lets the agents see in a pod's status that a singleton has exited.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "raftq.labels" $ | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "raftq.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name | quote }}
{{ include "raftq.subjects" $ }}
{{- end }}
{{- end }}
{{- end }}
