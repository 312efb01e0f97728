{{/* Which of the features that need their own permissions are enabled, and where. */}}

{{/*
Return "true" if the agents need the Role NAME-bridge, or else nothing. The default follows only the chart values that
already grant the permission to write EndpointSlices in this namespace, so it never needs a more privileged installer.
*/}}
{{- define "raftq.hasBridge" -}}
{{- $servesItself := and .Values.leaderServices.enabled (has .Release.Namespace (include "raftq.servedNamespaces" . | fromJsonArray)) -}}
{{- $default := or .Values.directRoute.enabled $servesItself | empty | not -}}
{{- $isOn := kindIs "bool" .Values.bridge.enabled | ternary .Values.bridge.enabled $default -}}
{{- $given := include "raftq.setting" (list . "bridge" "") | lower -}}
{{- if and (dig $given $isOn (dict "on" true "off" false "auto" $default)) (not (include "raftq.agentStartsApplication" .)) }}true{{ end -}}
{{- end -}}

{{/*
Return the namespaces with leader Services as a JSON list. Names are trimmed and empty names are dropped, because `--set
'leaderServices.namespaces={shop, pay}'` keeps the space, and `{}` produces an empty name. The list is sorted, so that
reordering it does not restart the pods.
*/}}
{{- define "raftq.servedNamespaces" -}}
{{- $names := list -}}
{{- range .Values.leaderServices.namespaces }}{{ $names = append $names (trim .) }}{{ end -}}
{{- $names | compact | uniq | sortAlpha | default (list .Release.Namespace) | toJson -}}
{{- end -}}

{{/* Return the namespaces that get the Role NAME-programs, as a JSON list. */}}
{{- define "raftq.singletonNamespaces" -}}
{{- $names := list -}}
{{- range .Values.rbac.singletonNamespaces }}{{ $names = append $names (trim .) }}{{ end -}}
{{- $names | compact | uniq | sortAlpha | toJson -}}
{{- end -}}

{{/*
Validate releaseLeases, and return it as a JSON list of maps with the keys namespace, name, pods and container. The list
is sorted, so that reordering the entries does not restart the pods.
*/}}
{{- define "raftq.releasedLeases" -}}
{{- $found := dict -}}
{{- range .Values.releaseLeases -}}
{{- $entry := kindIs "string" . | ternary (dict "lease" .) . -}}
{{- with omit $entry "lease" "pods" "container" | keys | sortAlpha -}}
{{- fail (printf "releaseLeases: an entry has the unknown field %q; the valid fields are lease, pods and container" (first .)) -}}
{{- end -}}
{{- $lease := $entry.lease | default "" | toString | trim -}}
{{- if or $lease (not (kindIs "string" .)) -}}{{- /* `--set 'releaseLeases={}'` produces an empty entry */ -}}
{{- if not (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?/[a-z0-9]([-a-z0-9.]*[a-z0-9])?$" $lease) -}}
{{- fail (printf "releaseLeases: %q is not valid; write NAMESPACE/LEASE in lower case, for example orders/orders-operator" $lease) -}}
{{- end -}}
{{- $parts := splitList "/" $lease -}}
{{- if eq (first $parts) "kube-node-lease" -}}
{{- fail (printf "releaseLeases: %s is a node heartbeat, not a Lease for leader election; remove it from the list" $lease) -}}
{{- end -}}
{{- $new := dict "namespace" (first $parts) "name" (last $parts) "pods" (first $parts) "container" "" -}}
{{- range $field := list "pods" "container" -}}
{{- with get $entry $field | default "" | toString | trim -}}
{{- if not (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$" .) -}}
{{- fail (printf "releaseLeases: the field %s of the entry %s is %q, but must be the name of a single %s" $field $lease . (eq $field "pods" | ternary "namespace" "container")) -}}
{{- end -}}
{{- $_ := set $new $field . -}}
{{- end -}}
{{- end -}}
{{- if ne (get $found $lease | default $new | toJson) (toJson $new) -}}
{{- fail (printf "releaseLeases: %s is listed twice with different values for pods or container; remove one of the entries" $lease) -}}
{{- end -}}
{{- $_ := set $found $lease $new -}}
{{- end -}}
{{- end -}}
{{- if gt (len $found) 50 -}}
{{- fail (printf "releaseLeases lists %d Leases, but the limit is 50; move the others to a second Helm release of this chart" (len $found)) -}}
{{- end -}}
{{- $sorted := list -}}
{{- range keys $found | sortAlpha }}{{ $sorted = append $sorted (get $found .) }}{{ end -}}
{{- toJson $sorted -}}
{{- end -}}
