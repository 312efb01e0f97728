{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
# The bootstrap record, in which the agents note that they have created a raftq cluster. It is rendered without data, so
# that an upgrade does not reset what the agents have written.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-bootstrap" (include "raftq.name" .) | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
---
# The members that bootstrap a new raftq cluster. This is not in the pod template, because scaling must not restart the
# pods.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-initial-cluster" (include "raftq.name" .) | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
data:
  size: {{ max 1 .Values.replicaCount | quote }}
  first-ordinal: {{ .Values.ordinalsStart | quote }}
{{- if .Values.running.birthRecord }}
---
# The bootstrap record of the first 0.1.0 release. The agents copy it to NAME-bootstrap. Then you can delete it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-birth" (include "raftq.name" .) | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
{{- end }}
{{- end }}
