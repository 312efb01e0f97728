{{/*
Compares the routes with the running Service NAME-leader and its pods. An upgrade changes the Services at once, but the
pods one at a time. A change of a port's number, name or target always passes, because it may correct a mistake: the
chart cannot see where the application listens, or what the clients use.
*/}}

{{/* Check each route of leaderPorts against the Ready pods. Arguments: context, running StatefulSet. */}}
{{- define "raftq.validateRoutesUpgrade" -}}
{{- $root := index . 0 -}}
{{- $status := (index . 1).status | default dict -}}
{{- if and $root.Values.routes (include "raftq.replicas" $root | int) $status.readyReplicas -}}
{{- $pods := list $root.Values.running.pod -}}
{{- if ne ($status.updateRevision | default "") ($status.currentRevision | default "") -}}
{{- $pods = list -}}
{{- range $pod := include "raftq.lookUpPods" $root | fromJsonArray -}}
{{- range (.status).conditions -}}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $pods = append $pods $pod.spec }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $route := $root.Values.routes -}}
{{- with $running := include "raftq.runningServicePort" (list $root $route) | fromJson -}}
{{- range $pods }}{{ include "raftq.validateKeptPort" (list $route $running .) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Reject a route that already reaches its target in a pod, and would now use a port name that this pod lacks. Arguments:
route, port of the running Service, spec of the pod.
*/}}
{{- define "raftq.validateKeptPort" -}}
{{- $route := index . 0 -}}
{{- $pod := index . 2 -}}
{{- $before := include "raftq.reachedPort" (list $pod (index . 1).targetPort) | int -}}
{{- $after := include "raftq.reachedPort" (list $pod $route.targetPort) | int -}}
{{- $change := printf "leaderPorts: the entry %s" $route.given -}}
{{- if and (eq $before (int $route.target)) (not $after) -}}
{{- if $route.hasProxy -}}
{{- fail (printf (print
  "%s sends the clients of the Service port %d to the proxy's port %s, which not all running pods have, so requests "
  "would fail during the rollout. First upgrade with your previous values and {name: %[3]s, port: %[4]d, targetPort: "
  "%[5]d} in proxy.ports, wait for the rollout, and then repeat this upgrade"
) $change (int $route.port) $route.targetPort (int $route.podPort) (int $route.target)) -}}
{{- else -}}
{{- fail (printf (print
  "%s uses the port name %s, which not all running pods have, so requests would fail during the rollout. Use the "
  "number %d instead"
) $change $route.targetPort (int $route.target)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Under Helm 3, reject adding or removing a second protocol of a Service port. Helm 3 merges the ports by number alone,
so it would remove both protocols instead of one, or add none.
*/}}
{{- define "raftq.validateProtocols" -}}
{{- if and .Values.routes (hasPrefix "v3." .Capabilities.HelmVersion.Version) -}}
{{- $running := include "raftq.protocolsByPort" .Values.running.leaderPorts | fromJson -}}
{{- $ports := include "raftq.ports" (list . "leader") | fromYamlArray -}}
{{- range $number, $wanted := include "raftq.protocolsByPort" $ports | fromJson -}}
{{- $current := get $running $number -}}
{{- if and $current (not (deepEqual $current $wanted)) (gt (max (len $current) (len $wanted)) 1) -}}
{{- fail (printf (print
  "leaderPorts: the Service port %s would change from %s to %s, which Helm 3 cannot apply, because it merges ports by "
  "number alone. Use Helm 4 with --server-side=true, or remove all entries for the port %[1]s in one upgrade, and add "
  "them in the next"
) $number (join " and " $current) (join " and " $wanted)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Reject the removal of leaderPorts if an exposed Service would get the port of the agents' HTTP API back. */}}
{{- define "raftq.validateExposure" -}}
{{- if and .Values.running.statefulSet (not .Values.routes) -}}
{{- range .Values.directRoute.enabled | ternary (list "leader" "direct") (list "leader") -}}
{{- $value := include "raftq.exposedBy" (list $ .) -}}
{{- if and $value (include "raftq.hasApiPort" (list $ .)) (include "raftq.hadLeaderPorts" $) -}}
{{- fail (printf (print
  "without leaderPorts, %s would expose the agents' HTTP API outside the cluster. Remove that value from your values "
  "file too. If you want to expose that API, add the value again in a later upgrade"
) $value) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Reject an upgrade that moves a Service port to a proxy port that the leader's pod lacks, or that removes a proxy port
that the Services still use. Only named ports are checked, because a container can listen on a number that it does not
declare. Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.validateProxyUpgrade" -}}
{{- $root := index . 0 -}}
{{- $spec := (index . 1).spec -}}
{{- if and $root.Values.service.extraPorts (include "raftq.replicas" $root | int) -}}
{{- $wanted := include "raftq.portOwners" (append (include "raftq.applicationContainers" $root | fromJsonArray) (dict "name" "raftq-proxy" "ports" $root.Values.proxy.ports)) | fromJson -}}
{{- $running := include "raftq.portOwners" $spec.template.spec.containers | fromJson -}}
{{- range $port := $root.Values.service.extraPorts -}}
{{- $target := toString .targetPort -}}
{{- if eq "raftq-proxy" (get $wanted $target) -}}
{{- include "raftq.validateLeaderPort" (list $root $port) -}}
{{- else if and (eq "raftq-proxy" (get $running $target)) (ne $target "proxy-metrics") (not (hasKey $wanted $target)) -}}
{{- fail (printf "proxy.ports no longer has the port %q, but it is still the targetPort of %q in service.extraPorts, which would lose all its endpoints. Set that targetPort to your application's port, or keep the proxy's port" $target .name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Reject a port of the proxy that the leader's pod lacks, if the Service already reaches the same port of the application
there. Arguments: context, entry of service.extraPorts.
*/}}
{{- define "raftq.validateLeaderPort" -}}
{{- $root := index . 0 -}}
{{- $port := index . 1 -}}
{{- $target := toString $port.targetPort -}}
{{- $wanted := 0 -}}
{{- range $root.Values.proxy.ports }}{{ if eq .name $target }}{{ $wanted = int .targetPort }}{{ end }}{{ end -}}
{{- range $running := include "raftq.lookUpLeaderService" $root | fromJson | dig "spec" "ports" list -}}
{{- if and (eq (int .port) (int $port.port)) (eq "TCP" (.protocol | default "TCP")) (ne (toString .targetPort) $target) -}}
{{- with include "raftq.lookUpLeaderPod" (list $root $root.Values.roleLabel) | fromJson -}}
{{- $before := include "raftq.reachedPort" (list .spec $running.targetPort) | int -}}
{{- if and (eq $before $wanted) (not (include "raftq.reachedPort" (list .spec $target) | int)) -}}
{{- fail (printf "service.extraPorts moves the port %q to the proxy's port %q, which the leader's pod %s does not have yet, so clients could not reach the leader during the rollout. Add the port to proxy.ports first, wait for the rollout, and change the targetPort in a second upgrade" $port.name $target .metadata.name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Return a JSON map from the name of each port in a list of containers to the name of its container. */}}
{{- define "raftq.portOwners" -}}
{{- $owners := dict -}}
{{- range $container := . -}}
{{- range .ports }}{{ $_ := set $owners (.name | default "") $container.name }}{{ end -}}
{{- end -}}
{{- toJson $owners -}}
{{- end -}}
