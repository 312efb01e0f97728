{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.earlierValues" . -}}
{{- if .Values.podDisruptionBudget.enabled -}}
# Selects all pods: a budget for the leader alone would block every drain of its node.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "raftq.name" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ toYaml .Values.podDisruptionBudget.maxUnavailable }}
  {{- with .Values.podDisruptionBudget.unhealthyPodEvictionPolicy }}
  unhealthyPodEvictionPolicy: {{ . }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "raftq.selector" . | nindent 6 }}
{{- end }}
{{- end }}
