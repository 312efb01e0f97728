{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- if and .Values.tls.enabled .Values.tls.issuerRef -}}
# The certificate of the HTTP API, which all agents share. They load a renewed certificate without a restart.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "raftq.httpCertificateSecret" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
spec:
  secretName: {{ include "raftq.httpCertificateSecret" . | quote }}
  {{- if not .Values.tls.publicName }}
  # Some issuers require a common name. It can have at most 64 characters, so the namespace is omitted.
  commonName: {{ include "raftq.name" . | quote }}
  {{- end }}
  dnsNames:
    {{- range include "raftq.dnsNames" . | fromJsonArray }}
    - {{ . | quote }}
    {{- end }}
  usages: [digital signature, key encipherment, server auth]
  issuerRef:
    {{- toYaml .Values.tls.issuerRef | nindent 4 }}
{{- end }}
{{- end }}
