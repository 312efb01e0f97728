{{/*
The chart's NetworkPolicies. Policies are additive, so a policy that admits every client would defeat the user's stricter
ones. If the namespace has such policies, the chart's policy admits only the members.
*/}}

{{/*
Set networkPolicy.allowExternal if the user has not, and store the names of the policies that restrict the pods' egress
in `.Values.running.egressPolicies`.

Once the chart's policy exists, it records the choice. If the policy is added to running pods, only the policies that
already isolate those pods count, so that the upgrade locks out no client. If they isolate only one role, either choice
would change who can connect, so the user has to choose.

With leaderPorts, the chart opens the pods by default only if it has seen that no policy closes them. Without access to
Kubernetes, it therefore creates no policy, and the members' authentication protects the Raft port.
*/}}
{{- define "raftq.chooseIngress" -}}
{{- $values := .Values.networkPolicy -}}
{{- $running := .Values.running -}}
{{- if and $values.enabled (kindIs "invalid" $values.allowExternal) -}}
{{- $isOpen := true -}}
{{- with include "raftq.lookUpOwnPolicy" . | fromJson -}}
{{- $isOpen = ne "members-only" (dig "annotations" "raftq.io/ingress" "" .metadata) -}}
{{- if and $isOpen $.Values.routes }}{{ include "raftq.findDefeatedPolicies" $ }}{{ end -}}
{{- else -}}
{{- $policies := include "raftq.lookUpPolicies" . | fromJson -}}
{{- if and .Values.routes (not $policies) (ne .Values.peers.authentication "none") -}}
{{- $_ := set $values "enabled" $values.isRequested -}}
{{- $_ := set $running "isPolicyOmitted" (not $values.enabled) -}}
{{- end -}}
{{- $egress := list -}}
{{- $isolated := list -}}
{{- range concat ($policies.items | default list) (include "raftq.extraPolicies" . | fromJsonArray) -}}
{{- $selector := .spec.podSelector | default dict -}}
{{- $applies := include "raftq.selectedRoles" (list $ $selector) | fromJsonArray -}}
{{- if has "Ingress" .spec.policyTypes }}{{ $isolated = concat $isolated $applies | uniq }}{{ end -}}
{{- $isForOtherRelease := and (not $applies) (eq "raftq" (dig "matchLabels" "app.kubernetes.io/name" "" $selector)) -}}
{{- if or $isolated (not (or $running.statefulSet $isForOtherRelease)) -}}
{{- $isOpen = false -}}
{{- end -}}
{{- if and $applies (has "Egress" .spec.policyTypes) }}{{ $egress = append $egress .metadata.name }}{{ end -}}
{{- end -}}
{{- if and $running.statefulSet (eq 1 (len $isolated)) -}}
{{- fail (printf "this upgrade adds the chart's NetworkPolicy, but your policies restrict only the pods with the label %s=%s, so the new policy would either weaken yours or lock out the clients of the other pods. Allow those clients in a policy of your own and set networkPolicy.allowExternal=false, or set networkPolicy.enabled=false to add no policy (docs/network-policies.md)" .Values.roleLabel (first $isolated)) -}}
{{- end -}}
{{- $_ := set $running "egressPolicies" (uniq $egress) -}}
{{- end -}}
{{- $_ := set $values "allowExternal" $isOpen -}}
{{- end -}}
{{- end -}}

{{/*
Return the NetworkPolicies in extraObjects as a JSON list, with the policyTypes that Kubernetes would give them. They
count only with leaderPorts, so that other Helm releases keep their policy.
*/}}
{{- define "raftq.extraPolicies" -}}
{{- $policies := list -}}
{{- if and .Values.routes .Values.extraObjects -}}
{{- range regexSplit "(?m)^---" (include (print .Template.BasePath "/extra-objects.yaml") .) -1 -}}
{{- $object := fromYaml . -}}
{{- $isPolicy := eq "networking.k8s.io/v1 NetworkPolicy" (print $object.apiVersion " " $object.kind) -}}
{{- $namespace := ($object.metadata).namespace | default $.Release.Namespace | toString -}}
{{- if and $isPolicy (eq $namespace $.Release.Namespace) -}}
{{- $spec := $object.spec | default dict -}}
{{- $types := empty $spec.egress | ternary (list "Ingress") (list "Ingress" "Egress") -}}
{{- $_ := set $spec "policyTypes" ($spec.policyTypes | default $types) -}}
{{- $policies = append $policies (set $object "spec" $spec) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $policies -}}
{{- end -}}

{{/* Store the names of the user's policies that the chart's open policy defeats in `.Values.running.defeated`. */}}
{{- define "raftq.findDefeatedPolicies" -}}
{{- $defeated := list -}}
{{- $existing := (include "raftq.lookUpPolicies" . | fromJson).items | default list -}}
{{- range concat $existing (include "raftq.extraPolicies" . | fromJsonArray) -}}
{{- $applies := include "raftq.selectedRoles" (list $ (.spec.podSelector | default dict)) | fromJsonArray -}}
{{- $restricts := has "Ingress" .spec.policyTypes -}}
{{- range .spec.ingress }}{{ if not (or .from .ports) }}{{ $restricts = false }}{{ end }}{{ end -}}
{{- if and $applies $restricts (ne .metadata.name (include "raftq.name" $)) -}}
{{- $defeated = append $defeated .metadata.name -}}
{{- end -}}
{{- end -}}
{{- $_ := set .Values.running "defeated" (uniq $defeated) -}}
{{- end -}}

{{/* Return the ports on which the pods receive the clients of leaderPorts, for messages. */}}
{{- define "raftq.podPorts" -}}
{{- $ports := list -}}
{{- range .Values.routes -}}
{{- $ports = append $ports (printf "%d/%s" (int .podPort) .protocol | trimSuffix "/TCP") -}}
{{- end -}}
{{- uniq $ports | join ", " -}}
{{- end -}}

{{/*
Return a JSON list of the roles (leader, follower) in which a label selector matches the agents' pods. Arguments:
context, selector.
*/}}
{{- define "raftq.selectedRoles" -}}
{{- $roles := list -}}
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
{{- if $matches }}{{ $roles = append $roles $role }}{{ end -}}
{{- end -}}
{{- toJson $roles -}}
{{- end -}}

{{/*
Return a JSON list of what the policies must allow for each service mesh in networkPolicy.meshes. By default, these are
the meshes whose API the cluster has, because a pod can join a mesh without any change to this Helm release.

- tunnel: the port on which a policy sees all connections between two meshed pods
- probes: the source addresses that the mesh gives to the kubelet's probes
- controlPlane: the pods to which the mesh's sidecar connects, and their ports

cli/doctor/release/mesh.py checks the same connections.
*/}}
{{- define "raftq.meshes" -}}
{{- $chosen := .Values.networkPolicy.meshes -}}
{{- $meshes := list -}}
{{- range $name, $mesh := include "raftq.knownMeshes" . | fromYaml -}}
{{- if kindIs "invalid" $chosen | ternary ($.Capabilities.APIVersions.Has $mesh.api) (has $name ($chosen | default list)) -}}
{{- $meshes = append $meshes $mesh -}}
{{- end -}}
{{- end -}}
{{- toJson $meshes -}}
{{- end -}}

{{- define "raftq.knownMeshes" -}}
istio:
  api: security.istio.io/v1beta1
  tunnel: 15008
  probes: [169.254.7.127/32, "fd16:9254:7127:1337:ffff:ffff:ffff:ffff/128"]
  controlPlane:
    pods: {matchLabels: {app: istiod}}
    ports: [{port: 15012}]
linkerd:
  api: policy.linkerd.io/v1alpha1
  tunnel: 4143
  controlPlane:
    pods: {matchExpressions: [{key: linkerd.io/control-plane-component, operator: In, values: [destination, identity]}]}
    ports: [{port: 8080}, {port: 8086}, {port: 8090}]
{{- end -}}

{{/*
Render the ports on which the pods connect to each other: Raft, the HTTP API, the application's ports to which the
proxies forward, and the meshes' tunnels. The ports on which the proxies listen are not among them.
*/}}
{{- define "raftq.memberPorts" -}}
{{- $ports := list (dict "port" 7400) (dict "port" 7480) -}}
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
{{- $routed := include "raftq.routePorts" (list . "podPort") | fromJsonArray -}}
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
{{- range include "raftq.meshes" . | fromJsonArray }}
  - port {{ int .tunnel }} from those clients, if both they and these pods are in the service mesh that uses this port
{{- end }}
To admit every client on all ports except 7400 instead, set networkPolicy.allowExternal=true.
{{- if not (or $values.egress.enabled .Values.running.egressPolicies) }}
If the namespace also restricts egress, set networkPolicy.egress.enabled=true, so that the agents can elect a leader.
{{- end }}
{{- else if .Values.running.defeated }}

WARNING: The chart's NetworkPolicy admits every client, which defeats your policies for the same pods:
{{ join ", " .Values.running.defeated }}.
Allow your clients on the pods' ports {{ include "raftq.podPorts" . }} in your policies, and set
networkPolicy.allowExternal=false. To keep admitting every client, set it to true (docs/network-policies.md).
{{- else if .Values.running.isPolicyOmitted }}

NOTE: The chart was rendered without access to the cluster, so it creates no ingress NetworkPolicy, and only the
members' {{ eq .Values.peers.authentication "tls" | ternary "certificates guard" "shared secret guards" }} the Raft port
7400. To close that port, set networkPolicy.allowExternal=true. If you have policies of your own, set it to false
instead, and allow your clients on the pods' ports {{ include "raftq.podPorts" . }} (docs/network-policies.md).
{{- else if .Values.routes }}
{{- $ports := include "raftq.podPorts" . }}

Before you restrict these pods with NetworkPolicies of your own, set networkPolicy.allowExternal=false, and allow your
clients on the pods' port{{ if contains "," $ports }}s{{ end }} {{ $ports }} (docs/network-policies.md).
{{- end }}
{{- if and .Values.running.egressPolicies (not $values.egress.enabled) }}

WARNING: These NetworkPolicies restrict the egress of the agents' pods: {{ join ", " .Values.running.egressPolicies }}.
The agents elect no leader unless they reach each other, DNS and the Kubernetes API. To allow these connections, set
networkPolicy.egress.enabled=true (docs/network-policies.md).
{{- end }}
{{- end -}}
