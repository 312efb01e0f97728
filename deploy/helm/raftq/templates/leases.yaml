{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- $leases := include "raftq.releasedLeases" . | fromJsonArray -}}
{{- if and $leases .Values.rbac.create -}}
{{- /*
The Role's name includes the Helm release's namespace, because Helm releases in several namespaces may need a Role in
the same namespace. Neither part can contain a dot, so the name is unique.
*/}}
{{- $name := printf "%s.%s-leases" .Release.Namespace (include "raftq.name" .) -}}
{{- $names := dict -}}
{{- $pods := list -}}
{{- range $leases -}}
{{- $_ := set $names .namespace (append (get $names .namespace | default list) .name) -}}
{{- $pods = append $pods .pods -}}
{{- end -}}
{{- range $namespace := concat (keys $names) $pods | uniq | sortAlpha }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "raftq.labels" $ | nindent 4 }}
rules:
  {{- with get $names $namespace }}
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: {{ toJson . }}
    verbs: [get, list, watch, patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  {{- end }}
  {{- if has $namespace $pods }}
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
  {{- end }}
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
