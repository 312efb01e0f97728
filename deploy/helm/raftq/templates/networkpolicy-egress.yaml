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
    # DNS, at any address, because no selector matches a DNS cache on the node.
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
        {{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
        - port: 5353 # the port of OpenShift's DNS pods
          protocol: UDP
        - port: 5353
        {{- end }}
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
    {{- range include "raftq.meshes" . | fromJsonArray }}
    # The control plane of a service mesh, in whichever namespace it is installed.
    - to:
        - namespaceSelector: {}
          podSelector:
            {{- toYaml .controlPlane.pods | nindent 12 }}
      ports:
        {{- toYaml .controlPlane.ports | nindent 8 }}
    {{- end }}
    {{- with $egress.extraRules }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}
