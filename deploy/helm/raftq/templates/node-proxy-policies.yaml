{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- $name := include "raftq.name" . -}}
{{- $policy := .Values.networkPolicy -}}
{{- if and .Values.nodeProxy.enabled $policy.enabled }}
---
# A client of a node proxy reaches the application, so these pods are as open or as closed as the members.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ printf "%s-node-proxy" $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "raftq.nodeProxySelector" . | nindent 6 }}
  policyTypes: [Ingress]
  {{- if $policy.allowExternal }}
  ingress:
    - {}
  {{- else if include "raftq.meshProbeRules" . }}
  ingress:
    {{- include "raftq.meshProbeRules" . }}
  {{- end }}
{{- end }}
{{- if and .Values.nodeProxy.enabled $policy.egress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ printf "%s-node-proxy-egress" $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "raftq.nodeProxySelector" . | nindent 6 }}
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "raftq.selector" . | nindent 14 }}
      ports:
        {{- include "raftq.portsForProxies" . | nindent 8 }}
    {{- include "raftq.dnsRule" . }}
    {{- include "raftq.meshControlPlaneRules" . }}
{{- end }}
{{- end }}
