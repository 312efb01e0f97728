{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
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
      {{- if .Values.running.birthRecord }}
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
  # To find the Services that select the leader label.
  - apiGroups: [""]
    resources: [services]
    verbs: [list]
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
{{ include "raftq.subjects" . }}
{{- /* The Roles that allow writing EndpointSlices, each with the names of its slices, without the IP family. */}}
{{- $roles := dict }}
{{- if .Values.directRoute.enabled }}
{{- $route := printf "%s-leader-direct" $name }}
{{- $_ := set $roles $route (list $route) }}
{{- end }}
{{- if include "raftq.hasBridge" . }}
{{- /* RBAC cannot match a prefix, so the bridge uses a fixed pool of names, as in controllers/routing/bridge_rules.py. */}}
{{- $pool := list }}
{{- range until 16 }}{{ $pool = append $pool (printf "%s-bridge-%d" $name .) }}{{ end }}
{{- $_ := set $roles (printf "%s-bridge" $name) $pool }}
{{- end }}
{{- range $role, $slices := $roles }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $role | quote }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" $ | nindent 4 }}
rules:
  # The agents need `delete` because some clusters require it to change an object's owner. OpenShift requires
  # `endpointslices/restricted`.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices, endpointslices/restricted]
    verbs: [create, patch, delete]
    resourceNames:
      {{- range $slices }}
      - {{ printf "%s-ipv4" . | quote }}
      - {{ printf "%s-ipv6" . | quote }}
      {{- end }}
  {{- if eq $role (printf "%s-leader-direct" $name) }}
  # To follow a change of the Service's ports immediately, instead of within 12 seconds.
  - apiGroups: [""]
    resources: [services]
    verbs: [watch]
    resourceNames:
      - {{ $role | quote }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $role | quote }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $role | quote }}
{{ include "raftq.subjects" $ }}
{{- end }}
{{- end }}
{{- end }}
