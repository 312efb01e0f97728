{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- if or .Values.rbac.cli.create .Values.rbac.cli.subjects -}}
{{- $name := include "raftq.name" . -}}
# The permissions that a team needs in this namespace for `raftq adopt` and for commands that need no API token.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ printf "%s-cli" $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
rules:
  # To find the agents and their Service.
  - apiGroups: [""]
    resources: [pods, services]
    verbs: [list]
  # To send GET requests to the agents' HTTP API. Without resourceNames, this rule would open every port of every pod in
  # the namespace. RBAC takes the whole of [SCHEME:]POD:PORT in the request's path for the name.
  - apiGroups: [""]
    resources: [pods/proxy]
    verbs: [get]
    resourceNames:
      {{- range until 64 }}
      {{- $target := printf "%s-%d:7480" $name (add $.Values.ordinalsStart .) }}
      - {{ $target | quote }}
      - {{ printf "https:%s" $target | quote }}
      {{- end }}
  {{- if .Values.backup.enabled }}
  # For the report of `raftq doctor` on the backups.
  - apiGroups: [batch]
    resources: [cronjobs, jobs]
    verbs: [get, list]
  {{- end }}
{{- with .Values.rbac.cli.subjects }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ printf "%s-cli" $name | quote }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ printf "%s-cli" $name | quote }}
subjects:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
