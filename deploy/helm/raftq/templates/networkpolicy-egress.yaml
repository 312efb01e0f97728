{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- $egress := .Values.networkPolicy.egress -}}
{{- if $egress.enabled -}}
# Allows the connections that the agents and the proxies open. The policy applies to whole pods, so an application in
# these pods loses all other egress, unless another rule allows it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ printf "%s-egress" (include "raftq.name" .) | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "raftq.selector" . | nindent 6 }}
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "raftq.selector" . | nindent 14 }}
      ports:
        {{- include "raftq.memberPorts" . | nindent 8 }}
    {{- include "raftq.dnsRule" . }}
    {{- with $egress.apiServerPorts }}
    # The Kubernetes API. A policy sees the API server's own address and port, not those of the Service `kubernetes`.
    - ports:
        {{- range . }}
        - port: {{ int . }}
        {{- end }}
      {{- with $egress.apiServerCidrs }}
      to:
        {{- range . }}
        - ipBlock:
            cidr: {{ . | quote }}
        {{- end }}
      {{- end }}
    {{- end }}
    {{- include "raftq.meshControlPlaneRules" . }}
    {{- with $egress.extraRules }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}
