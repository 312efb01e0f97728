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
  # To set the role label and annotations. This is limited to the pods that can be members of this raftq cluster.
  - apiGroups: [""]
    resources: [pods]
    verbs: [patch]
    resourceNames:
      {{- range until 64 }}
      - {{ printf "%s-%d" $name (add $.Values.ordinalsStart .) | quote }}
      {{- end }}
  # To read the number of replicas, so that members are removed after a scale-down.
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get]
    resourceNames:
      - {{ $name | quote }}
  # To read and write the bootstrap record.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, patch]
    resourceNames:
      - {{ printf "%s-bootstrap" $name | quote }}
      {{- if include "raftq.isEarlier" . }}
      - {{ printf "%s-birth" $name | quote }}
      {{- end }}
  {{- if include "raftq.usesAuthSecret" . }}
  # To read and write the members' shared secret and the API token.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, patch]
    resourceNames:
      - {{ include "raftq.authSecret" . | quote }}
  {{- end }}
  # To check that the Services route to the new leader before the previous leader exits.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  # To report leader changes as Events, which `kubectl describe pod` shows.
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
  # The agents need `delete` because some clusters require it to change an object's owner. OpenShift requires
  # `endpointslices/restricted`.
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
