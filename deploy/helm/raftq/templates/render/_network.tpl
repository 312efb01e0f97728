{{/* The ports in the chart's NetworkPolicies, and the rules that the members share with the node proxies. */}}

{{/* Render the ports on which the members' pods connect to each other. */}}
{{- define "raftq.memberPorts" -}}
- port: 7400
{{ include "raftq.portsForProxies" . }}
{{- end -}}

{{/*
Render the members' ports to which a proxy connects: the HTTP API, the application's ports, and the meshes' tunnels.
The ports on which the proxies listen are not among them.
*/}}
{{- define "raftq.portsForProxies" -}}
{{- $ports := list (dict "port" 7480) -}}
{{- range .Values.proxy.ports }}{{ $ports = append $ports (dict "port" (int .targetPort)) }}{{ end -}}
{{- range include "raftq.meshes" . | fromJsonArray }}{{ $ports = append $ports (dict "port" (int .tunnel)) }}{{ end -}}
{{- uniq $ports | toYaml -}}
{{- end -}}

{{/*
Render each port on which the pods are known to serve clients, for the network plugins that ignore the `endPort` of a
range. A container that declares the Raft port does not open it.
*/}}
{{- define "raftq.clientPorts" -}}
{{- $known := list (dict "port" 7480) -}}
{{- $routed := include "raftq.routePorts" (list . "direct") | fromJsonArray -}}
{{- range concat (.Values.service.extraPorts | default list) $routed -}}
{{- $known = append $known (dict "port" (.targetPort | default .port) "protocol" .protocol) -}}
{{- end -}}
{{- range include "raftq.applicationContainers" . | fromJsonArray -}}
{{- range .ports -}}
{{- if ne "7400/TCP" (printf "%d/%s" (int .containerPort) (.protocol | default "TCP")) -}}
{{- $known = append $known (dict "port" .containerPort "protocol" .protocol) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range .Values.proxy.ports -}}
{{- $known = concat $known (list (dict "port" .port) (dict "port" .targetPort) (dict "port" $.Values.proxy.metricsPort)) -}}
{{- end -}}
{{- range include "raftq.meshes" . | fromJsonArray }}{{ $known = append $known (dict "port" .tunnel) }}{{ end -}}
{{- $ports := list -}}
{{- range $known -}}
{{- $port := dict "port" (kindIs "string" .port | ternary .port (int .port)) -}}
{{- if ne "TCP" (.protocol | default "TCP") }}{{ $_ := set $port "protocol" .protocol }}{{ end -}}
{{- $ports = append $ports $port -}}
{{- end -}}
{{- uniq $ports | toYaml -}}
{{- end -}}

{{/* Render the egress rule for DNS. Like the following rules, it starts a new line, and has its indentation. */}}
{{- define "raftq.dnsRule" }}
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
{{- end -}}

{{/* Render the egress rules of the service meshes. */}}
{{- define "raftq.meshControlPlaneRules" }}
    {{- range include "raftq.meshes" . | fromJsonArray }}
    # The control plane of a service mesh, in whichever namespace it is installed.
    - to:
        - namespaceSelector: {}
          podSelector:
            {{- toYaml .controlPlane.pods | nindent 12 }}
      ports:
        {{- toYaml .controlPlane.ports | nindent 8 }}
    {{- end }}
{{- end -}}

{{/* Render the ingress rules of the service meshes. */}}
{{- define "raftq.meshProbeRules" }}
    {{- range include "raftq.meshes" . | fromJsonArray }}
    {{- with .probes }}
    # The service mesh gives the kubelet's probes these source addresses, which are not routed between nodes.
    - from:
        {{- range . }}
        - ipBlock:
            cidr: {{ . | quote }}
        {{- end }}
    {{- end }}
    {{- end }}
{{- end -}}
