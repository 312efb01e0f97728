{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- if .Values.podDisruptionBudget.enabled -}}
# The budget selects all of the agents' pods. A budget for only the leader would block every drain of the leader's node.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "raftq.name" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ toYaml .Values.podDisruptionBudget.maxUnavailable }}
  {{- with include "raftq.evictionPolicy" . }}
  unhealthyPodEvictionPolicy: {{ . }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "raftq.selector" . | nindent 6 }}
{{- end }}
{{- end }}
