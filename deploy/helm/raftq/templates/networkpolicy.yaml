{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- if .Values.networkPolicy.enabled -}}
{{- $isOpen := .Values.networkPolicy.allowExternal -}}
{{- if $isOpen -}}
# Only members can connect to the Raft port 7400. A NetworkPolicy cannot deny a single port, so this one allows traffic
# from anywhere to all other ports. NetworkPolicies are additive, so it defeats stricter policies for the same pods.
{{- else -}}
# Admits only the members. Other clients need a policy of their own. Upgrades read this choice from the annotation.
{{- end }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "raftq.name" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftq.labels" . | nindent 4 }}
  {{- if not $isOpen }}
  annotations:
    raftq.io/ingress: members-only
  {{- end }}
spec:
  podSelector:
    matchLabels:
      {{- include "raftq.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "raftq.selector" . | nindent 14 }}
      ports:
    {{- if not $isOpen }}
        {{- include "raftq.memberPorts" . | nindent 8 }}
    {{- if .Values.nodeProxy.enabled }}
    # The node proxies.
    - from:
        - podSelector:
            matchLabels:
              {{- include "raftq.nodeProxySelector" . | nindent 14 }}
      ports:
        {{- include "raftq.portsForProxies" . | nindent 8 }}
    {{- end }}
    {{- if .Values.backup.enabled }}
    # The backup job.
    - from:
        - podSelector:
            matchLabels:
              {{- include "raftq.backupLabels" . | nindent 14 }}
      ports:
        - port: 7480
        {{- range include "raftq.meshes" . | fromJsonArray }}
        - port: {{ int .tunnel }}
        {{- end }}
    {{- end }}
    {{- else }}
        - port: 7400
    - ports:
        # Some network plugins ignore endPort, so the known ports are also listed one by one.
        {{- include "raftq.clientPorts" . | nindent 8 }}
        - port: 1
          endPort: 7399
        - port: 7401
          endPort: 65535
        - protocol: UDP
          port: 1
          endPort: 65535
        - protocol: SCTP
          port: 1
          endPort: 65535
    {{- end }}
    {{- include "raftq.meshProbeRules" . }}
{{- end }}
{{- end }}
