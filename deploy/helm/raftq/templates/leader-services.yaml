{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- if and .Values.leaderServices.enabled .Values.rbac.create -}}
{{- /*
The Role's name includes the Helm release's namespace, because Helm releases in several namespaces may serve the same
namespace. Neither part can contain a dot, so the name is unique.
*/}}
{{- $name := printf "%s.%s-leader-services" .Release.Namespace (include "raftq.name" .) -}}
{{- range include "raftq.servedNamespaces" . | fromJsonArray }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  namespace: {{ . | quote }}
  labels:
    {{- include "raftq.labels" $ | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch]
  # The agents need `delete` because some clusters require it to change an object's owner, and OpenShift requires
  # `endpointslices/restricted`. RBAC cannot list the names of future EndpointSlices, so the optional policies in
  # deploy/manifests/admission.yaml restrict them instead.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices, endpointslices/restricted]
    verbs: [create, patch, delete]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # This resource does not exist. The policies in deploy/manifests/admission.yaml recognize the agents by this
  # permission.
  - apiGroups: [raftq.io]
    resources: [leaderservices]
    verbs: [route]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  namespace: {{ . | quote }}
  labels:
    {{- include "raftq.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name | quote }}
{{ include "raftq.subjects" $ }}
{{- end }}
{{- end }}
{{- end }}
