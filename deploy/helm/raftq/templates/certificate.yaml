{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.earlierValues" . -}}
{{- if and (eq .Values.peers.authentication "tls") .Values.peers.issuerRef -}}
# All members share one certificate. The agents load a renewed certificate without a restart.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "raftq.certificateSecret" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
spec:
  secretName: {{ include "raftq.certificateSecret" . | quote }}
  dnsNames:
    - {{ printf "*.%s-headless.%s.svc" (include "raftq.name" .) .Release.Namespace | quote }}
  usages: [digital signature, server auth, client auth]
  issuerRef:
    {{- toYaml .Values.peers.issuerRef | nindent 4 }}
{{- end }}
{{- end }}
