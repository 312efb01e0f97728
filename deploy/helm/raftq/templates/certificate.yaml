{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- /*
The Certificate is created even before the members use it, so that it can be issued while they still run. Until then,
peers.secretName names the Secret of the shared secret, which cert-manager must not write to.
*/ -}}
{{- $isUsed := eq .Values.peers.authentication "tls" -}}
{{- $secret := $isUsed | ternary (include "raftq.certificateSecret" .) (printf "%s-tls" (include "raftq.name" .)) -}}
{{- $isFree := not (has $secret (list .Values.tls.secretName .Values.peers.secretName)) -}}
{{- if and .Values.peers.issuerRef (or $isUsed (and $isFree (.Capabilities.APIVersions.Has "cert-manager.io/v1"))) -}}
{{- $pods := printf "*.%s-headless.%s.svc" (include "raftq.name" .) .Release.Namespace -}}
# All members share one certificate. The agents load a renewed certificate without a restart.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $secret | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
spec:
  secretName: {{ $secret | quote }}
  {{- if le (len $pods) 64 }}
  # Vault requires a common name by default. A common name can have at most 64 characters.
  commonName: {{ $pods | quote }}
  {{- end }}
  dnsNames:
    - {{ $pods | quote }}
  usages: [digital signature, server auth, client auth]
  issuerRef:
    {{- toYaml .Values.peers.issuerRef | nindent 4 }}
{{- end }}
{{- end }}
