{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.earlierValues" . -}}
{{- if .Values.rbac.create -}}
{{- $name := include "raftq.name" . -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
  # Role label and annotations, only on pods that can be members of this cluster.
  - apiGroups: [""]
    resources: [pods]
    verbs: [patch]
    resourceNames:
      {{- range until 64 }}
      - {{ printf "%s-%d" $name (add $.Values.ordinalsStart .) | quote }}
      {{- end }}
  # Number of members: those whose pods were scaled away are removed.
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get]
    resourceNames:
      - {{ $name | quote }}
  # Bootstrap record.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, patch]
    resourceNames:
      - {{ printf "%s-bootstrap" $name | quote }}
      {{- if include "raftq.isEarlier" . }}
      - {{ printf "%s-birth" $name | quote }}
      {{- end }}
  {{- if include "raftq.usesAuthSecret" . }}
  # Shared secret of the members and token of the clients.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, patch]
    resourceNames:
      - {{ include "raftq.authSecret" . | quote }}
  {{- end }}
  # To see whether the Services route to the next leader, before the previous one ends.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  # Changes of leader, for `kubectl describe pod`.
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "raftq.serviceAccount" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- if .Values.directRoute.enabled }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ printf "%s-leader-direct" $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
rules:
  # `delete`: some clusters allow only to those who may delete an object to change its owner. `restricted`: OpenShift
  # asks for it.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices, endpointslices/restricted]
    verbs: [create, patch, delete]
    resourceNames:
      - {{ printf "%s-leader-direct-ipv4" $name | quote }}
      - {{ printf "%s-leader-direct-ipv6" $name | quote }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ printf "%s-leader-direct" $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ printf "%s-leader-direct" $name | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "raftq.serviceAccount" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
{{- end }}
{{- end }}
