{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.earlierValues" . -}}
# Bootstrap record of the cluster. Rendered without data: the agents write it, and an upgrade must not reset it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-bootstrap" (include "raftq.name" .) | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
---
# Members that bootstrap a new cluster. Not in the pods' template, because another number of pods must not restart them.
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
{{- if include "raftq.isEarlier" . }}
---
# Bootstrap record of release 8fbebe1, whose pods write it until they are replaced. The agents copy it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-birth" (include "raftq.name" .) | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
{{- end }}
{{- end }}
