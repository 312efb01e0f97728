{{/*
The chart's NetworkPolicies. Policies are additive, so a policy that admits every client would defeat the user's stricter
ones. If the namespace has such policies, the chart's policy admits only the members.
*/}}

{{/*
Set networkPolicy.allowExternal if the user has not, and store the names of the policies that restrict the pods' egress
in `.Values.running.egressPolicies`.

Once the chart's policy exists, it records the choice. If the policy is added to running pods, only the policies that
already isolate those pods count, so that the upgrade locks out no client.
*/}}
{{- define "raftq.chooseIngress" -}}
{{- $values := .Values.networkPolicy -}}
{{- $running := .Values.running -}}
{{- if and $values.enabled (kindIs "invalid" $values.allowExternal) -}}
{{- $isOpen := true -}}
{{- with lookup "networking.k8s.io/v1" "NetworkPolicy" .Release.Namespace (include "raftq.name" .) -}}
{{- $isOpen = ne "members-only" (dig "annotations" "raftq.io/ingress" "" .metadata) -}}
{{- else -}}
{{- $egress := list -}}
{{- range include "raftq.listPolicies (if this is forbidden, set networkPolicy.allowExternal to true or false)" . | fromJsonArray -}}
{{- $selector := .spec.podSelector | default dict -}}
{{- $applies := include "raftq.selectsMembers" (list $ $selector) -}}
{{- $isForOtherRelease := and (not $applies) (eq "raftq" (dig "matchLabels" "app.kubernetes.io/name" "" $selector)) -}}
{{- if or (and $applies (has "Ingress" .spec.policyTypes)) (not (or $running.statefulSet $isForOtherRelease)) -}}
{{- $isOpen = false -}}
{{- end -}}
{{- if and $applies (has "Egress" .spec.policyTypes) }}{{ $egress = append $egress .metadata.name }}{{ end -}}
{{- end -}}
{{- $_ := set $running "egressPolicies" $egress -}}
{{- end -}}
{{- $_ := set $values "allowExternal" $isOpen -}}
{{- end -}}
{{- end -}}

{{/*
Return the namespace's policies as a JSON list. A template cannot catch the error of a forbidden lookup, but Helm prints
the template's name with the error, so the name gives the remedy.
*/}}
{{- define "raftq.listPolicies (if this is forbidden, set networkPolicy.allowExternal to true or false)" -}}
{{- (lookup "networking.k8s.io/v1" "NetworkPolicy" .Release.Namespace "").items | default list | toJson -}}
{{- end -}}

{{/*
Return a non-empty string if a label selector matches the agents' pods, as the leader or as followers. Arguments:
context, selector.
*/}}
{{- define "raftq.selectsMembers" -}}
{{- $root := index . 0 -}}
{{- $terms := (index . 1).matchExpressions | default list -}}
{{- range $key, $value := (index . 1).matchLabels -}}
{{- $terms = append $terms (dict "key" $key "operator" "In" "values" (list $value)) -}}
{{- end -}}
{{- range $role := list "leader" "follower" -}}
{{- $labels := merge (dict $root.Values.roleLabel $role) (include "raftq.selector" $root | fromYaml) ($root.Values.podLabels | default dict) -}}
{{- $matches := true -}}
{{- range $terms -}}
{{- $isFound := and (hasKey $labels .key) (or (empty .values) (has (get $labels .key) .values)) -}}
{{- if ne $isFound (has .operator (list "In" "Exists")) }}{{ $matches = false }}{{ end -}}
{{- end -}}
{{- if $matches }}true{{ end -}}
{{- end -}}
{{- end -}}

{{/*
Render the ports on which the pods connect to each other: Raft, the HTTP API, and the application's ports to which the
proxies forward. The ports on which the proxies listen are not among them.
*/}}
{{- define "raftq.memberPorts" -}}
{{- $ports := list (dict "port" 7400) (dict "port" 7480) -}}
{{- range .Values.proxy.ports }}{{ $ports = append $ports (dict "port" (int .targetPort)) }}{{ end -}}
{{- uniq $ports | toYaml -}}
{{- end -}}

{{/* Render the part of NOTES.txt about connections that the user has to allow. */}}
{{- define "raftq.networkNotes" -}}
{{- $values := .Values.networkPolicy -}}
{{- if and $values.enabled (not $values.allowExternal) }}

NOTE: The NetworkPolicy {{ include "raftq.name" . }} admits only the members, so that it does not weaken your own policies.
Allow the other connections to these pods in a policy of your own (docs/network-policies.md):
{{- range .Values.proxy.ports }}
  - port {{ int .port }} from the clients of your application's port {{ int .targetPort }}, which they reach through the proxy
{{- end }}
{{- if include "raftq.applicationContainers" . | fromJsonArray }}
  - your application's ports from the clients that connect directly, and from these pods if the application replicates
{{- end }}
  - port 7480 from clients of the HTTP API, singletons, Prometheus, the Kubernetes API server (for the raftq CLI), and
    the pod of `helm test` (app.kubernetes.io/name=raftq-test)
{{- if .Values.proxy.ports }}
  - port {{ int .Values.proxy.metricsPort }} from Prometheus
{{- end }}
To admit every client on all ports except 7400 instead, set networkPolicy.allowExternal=true.
{{- end }}
{{- if and .Values.running.egressPolicies (not $values.egress.enabled) }}

WARNING: These NetworkPolicies restrict the egress of the agents' pods: {{ join ", " .Values.running.egressPolicies }}.
The agents elect no leader unless they reach each other, DNS and the Kubernetes API. To allow these connections, set
networkPolicy.egress.enabled=true (docs/network-policies.md).
{{- end }}
{{- end -}}
