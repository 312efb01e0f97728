{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- $name := include "raftq.name" . -}}
{{- $service := .Values.service -}}
# The members discover each other through this Service. It includes pods that are not ready, because members become
# ready only after they have found each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ printf "%s-headless" $name | quote }}
  {{- include "raftq.serviceMetadata" (list . "headless" $service.headlessLabels $service.headlessAnnotations) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  {{- include "raftq.ipFamilies" . }}
  selector:
    {{- include "raftq.selector" . | nindent 4 }}
  ports:
    - name: raft
      port: 7400
      targetPort: raft
      appProtocol: tcp
    - name: http
      port: 7480
      targetPort: {{ include "raftq.apiTargetPort" . }}
      appProtocol: {{ include "raftq.appProtocol" . }}
    {{- $targets := list }}
    {{- range .Values.proxy.ports }}{{ $targets = append $targets (int .targetPort) }}{{ end }}
    {{- range uniq $targets }}
    # The proxies connect to this port by IP address. Istio's sidecars use mutual TLS for such a connection only if a
    # headless Service has the port, and does not declare it as HTTP.
    - name: tcp-{{ . }}
      port: {{ . }}
      targetPort: {{ . }}
      appProtocol: tcp
    {{- end }}
---
# Routes to any ready pod. The agent in that pod handles the request or forwards it to the leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name | quote }}
  {{- include "raftq.serviceMetadata" (list . "members" $service.labels $service.annotations) | nindent 2 }}
spec:
  type: {{ $service.type | quote }}
  publishNotReadyAddresses: false
  {{- include "raftq.ipFamilies" . }}
  selector:
    {{- include "raftq.selector" . | nindent 4 }}
  ports:
    {{- include "raftq.ports" (list . "members") | nindent 4 }}
---
# Routes to the leader's pod. A new leader removes the leader label from all other pods before it labels its own.
apiVersion: v1
kind: Service
metadata:
  name: {{ printf "%s-leader" $name | quote }}
  {{- include "raftq.serviceMetadata" (list . "leader" $service.leaderLabels $service.leaderAnnotations) | nindent 2 }}
spec:
  type: {{ $service.leaderType | quote }}
  publishNotReadyAddresses: {{ include "raftq.proxiesEveryPort" . | default "false" }}
  {{- include "raftq.leaderSpec" . }}
  selector:
    {{- include "raftq.selector" . | nindent 4 }}
    {{ .Values.roleLabel | quote }}: leader
  ports:
    {{- include "raftq.ports" (list . "leader") | nindent 4 }}
---
# Routes to the followers, which can serve reads.
apiVersion: v1
kind: Service
metadata:
  name: {{ printf "%s-followers" $name | quote }}
  {{- include "raftq.serviceMetadata" (list . "followers" $service.followersLabels $service.followersAnnotations) | nindent 2 }}
spec:
  type: ClusterIP
  publishNotReadyAddresses: false
  {{- include "raftq.ipFamilies" . }}
  selector:
    {{- include "raftq.selector" . | nindent 4 }}
    {{ .Values.roleLabel | quote }}: follower
  ports:
    {{- include "raftq.ports" (list . "followers") | nindent 4 }}
{{- if .Values.directRoute.enabled }}
{{- $annotations := deepCopy ($service.directAnnotations | default dict) }}
{{- if and (include "raftq.proxiesEveryPort" .) (include "raftq.hasBridge" .) }}
{{- /* The leader then publishes its proxy's ports in NAME-leader too. Unlike a setting, this restarts no pod. */}}
{{- $annotations = merge $annotations (dict "raftq.io/bridge-ports" "true") }}
{{- end }}
---
# The direct route to the leader's pod. The selector deliberately matches no pod, because the leader writes its own
# address into an EndpointSlice of this Service. It also has the pods' labels, which the NetworkPolicies of Amazon EKS
# look for. The target ports are numbers, because some Ingress controllers resolve a name through the selected pods.
apiVersion: v1
kind: Service
metadata:
  name: {{ printf "%s-leader-direct" $name | quote }}
  {{- include "raftq.serviceMetadata" (list . "direct" $service.directLabels $annotations) | nindent 2 }}
spec:
  type: {{ $service.directType | quote }}
  publishNotReadyAddresses: false
  {{- include "raftq.ipFamilies" . }}
  selector:
    {{- include "raftq.selector" . | nindent 4 }}
    raftq.io/direct: written-by-the-leader
  ports:
    {{- include "raftq.ports" (list . "direct") | nindent 4 }}
{{- end }}
{{- end }}
