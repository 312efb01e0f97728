{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.earlierValues" . -}}
{{- if and .Values.leaderServices.enabled .Values.rbac.create -}}
{{- /* Releases of other namespaces may serve the same one. Neither part contains a dot, so no two have the same name. */}}
{{- $name := printf "%s.%s-leader-services" .Release.Namespace (include "raftq.name" .) -}}
{{- range include "raftq.servedNamespaces" . | fromJsonArray }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  namespace: {{ . | quote }}
  labels:
    {{- include "raftq.labels" $ | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch]
  # `delete` and `restricted`: see rbac.yaml. New names cannot be granted in advance; admission.yaml limits them.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices, endpointslices/restricted]
    verbs: [create, patch, delete]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # No such resource exists: by this right deploy/manifests/admission.yaml recognizes the agents.
  - apiGroups: [raftq.io]
    resources: [leaderservices]
    verbs: [route]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  namespace: {{ . | quote }}
  labels:
    {{- include "raftq.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "raftq.serviceAccount" $ | quote }}
    namespace: {{ $.Release.Namespace | quote }}
{{- end }}
{{- end }}
{{- end }}
