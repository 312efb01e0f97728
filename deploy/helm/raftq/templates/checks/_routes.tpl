{{/*
Compares the routes of leaderPorts with the running Service NAME-leader and its pods. An upgrade changes the Services at
once, but the pods one at a time, so each port that has clients must work with both the old and the new pods.
*/}}

{{/*
Reject a change of leaderPorts with which requests would fail. Without a Ready pod, there are no requests to protect,
and the upgrade may be the repair. Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.validateRoutesUpgrade" -}}
{{- $root := index . 0 -}}
{{- $statefulSet := index . 1 -}}
{{- if and $root.Values.routes (include "raftq.replicas" $root | int) (dig "status" "readyReplicas" 0 $statefulSet) -}}
{{- $pods := list $statefulSet.spec.template.spec -}}
{{- $revision := $statefulSet.status.updateRevision | default "" -}}
{{- if ne $revision ($statefulSet.status.currentRevision | default "") -}}
{{- range until (int $statefulSet.spec.replicas) -}}
{{- $name := printf "%s-%d" $statefulSet.metadata.name (add . (dig "ordinals" "start" 0 $statefulSet.spec)) -}}
{{- with (include "raftq.lookUpPod" (list $root $name) | fromJson).spec }}{{ $pods = append $pods . }}{{ end -}}
{{- end -}}
{{- end -}}
{{- range $route := $root.Values.routes -}}
{{- with $running := include "raftq.runningServicePort" (list $root $route) | fromJson -}}
{{- range $pods }}{{ include "raftq.validateKeptPort" (list $route $running .) }}{{ end -}}
{{- else -}}
{{- include "raftq.validateNewPort" (list $root $route) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Reject a route that would interrupt a port which a running pod serves. Arguments: route, port of the running Service,
spec of the pod.
*/}}
{{- define "raftq.validateKeptPort" -}}
{{- $route := index . 0 -}}
{{- $running := index . 1 -}}
{{- $pod := index . 2 -}}
{{- $before := include "raftq.reachedPort" (list $pod $running.targetPort) | int -}}
{{- $after := include "raftq.reachedPort" (list $pod $route.targetPort) | int -}}
{{- $change := printf "leaderPorts: the entry %s" $route.given -}}
{{- $outage := "To accept an outage instead, set `replicaCount: 0` for this upgrade, and restore it afterwards" -}}
{{- $declared := list -}}
{{- range concat $pod.containers ($pod.initContainers | default list) -}}
{{- range .ports }}{{ $declared = append $declared (int .containerPort) }}{{ end -}}
{{- end -}}
{{- $correctsTypo := and (not (has $before $declared)) (has (int $route.target) $declared) -}}
{{- if and $before (not $correctsTypo) -}}
{{- if ne $running.name $route.name -}}
{{- fail (printf
  "%s renames the Service port %q, which would refuse connections for a moment. Keep that name. %s"
  $change $running.name $outage) -}}
{{- end -}}
{{- /* Each pod resolves a name for itself, but a proxy forwards to the same number in old and new pods. */ -}}
{{- $isSameName := and (not $route.hasProxy) (eq $after $before) -}}
{{- if and (ne $before (int $route.target)) (not $isSameName) -}}
{{- fail (printf (print
  "%s moves the Service port %d from your application's port %d to %d, so requests would fail during the rollout. Keep "
  "this port as it is, add the new one with another `port`, and remove the old one when its clients have moved. %s"
) $change (int $route.port) $before (int $route.target) $outage) -}}
{{- end -}}
{{- if and (not $after) $route.hasProxy -}}
{{- fail (printf (print
  "%s sends the clients of the Service port %d to the proxy's port %s, which not all running pods have, so requests "
  "would fail during the rollout. First upgrade with your previous values and {name: %[3]s, port: %[4]d, targetPort: "
  "%[5]d} in proxy.ports, wait for the rollout, and then repeat this upgrade"
) $change (int $route.port) $route.targetPort (int $route.podPort) (int $route.target)) -}}
{{- else if not $after -}}
{{- fail (printf (print
  "%s uses the port name %s, which not all running pods have, so requests would fail during the rollout. Use the "
  "number %d instead"
) $change $route.targetPort (int $route.target)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Reject a new Service port that replaces another one for the same port of the application, by number or by name, because
the clients still use the old one. A port that is only removed passes, because that is deliberate. Arguments: context,
route.
*/}}
{{- define "raftq.validateNewPort" -}}
{{- $values := (index . 0).Values -}}
{{- $route := index . 1 -}}
{{- $kept := list -}}
{{- range concat $values.routes ($values.service.extraPorts | default list) -}}
{{- if eq $route.protocol (.protocol | default "TCP") }}{{ $kept = append $kept (int .port) }}{{ end -}}
{{- end -}}
{{- $former := 0 -}}
{{- with $route.targetName }}{{ $former = include "raftq.reachedPort" (list $values.running.pod .) | int }}{{ end -}}
{{- range $values.running.leaderPorts -}}
{{- $reached := include "raftq.reachedPort" (list $values.running.pod .targetPort) | int -}}
{{- $isRemoved := and (eq $route.protocol (.protocol | default "TCP")) (not (has (int .port) $kept)) -}}
{{- if and $isRemoved (eq $reached (int $route.target)) -}}
{{- fail (printf (print
  "leaderPorts: the entry %s replaces the Service port %d with %d, so the requests of its clients would fail. Add "
  "{port: %[2]d, targetPort: %[4]d, protocol: %[5]s} to leaderPorts. You can remove that entry in a later upgrade, "
  "when the clients have moved"
) $route.given (int .port) (int $route.port) $reached $route.protocol) -}}
{{- else if and $isRemoved $former (eq $reached $former) -}}
{{- fail (printf (print
  "leaderPorts: the entry %s replaces the Service port %d with %d, because the container's port %s has a new number, "
  "so the requests of its clients would fail. Let your application also listen on %d, and add {port: %[2]d, "
  "targetPort: %[5]d, protocol: %[6]s} to leaderPorts until the clients have moved. To accept an outage instead, set "
  "`replicaCount: 0` for this upgrade, and restore it afterwards"
) $route.given (int .port) (int $route.port) $route.targetName $reached $route.protocol) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Under Helm 3, reject a change of the protocols of a Service port whose number stays. Helm 3 merges the ports by number
alone, so it would remove both protocols instead of one, or add none.
*/}}
{{- define "raftq.validateProtocols" -}}
{{- if and .Values.routes (hasPrefix "v3." .Capabilities.HelmVersion.Version) -}}
{{- $running := include "raftq.protocolsByPort" .Values.running.leaderPorts | fromJson -}}
{{- $ports := include "raftq.ports" (list . "leader") | fromYamlArray -}}
{{- range $number, $wanted := include "raftq.protocolsByPort" $ports | fromJson -}}
{{- $current := get $running $number -}}
{{- if and $current (not (deepEqual $current $wanted)) -}}
{{- fail (printf (print
  "leaderPorts: the Service port %s would change from %s to %s, which Helm 3 cannot apply, because it merges ports by "
  "number alone. Use Helm 4, or remove all entries for the port %[1]s in one upgrade, and add them in the next"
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
{{- include "raftq.validateLeaderPort" (list $root $spec $port) -}}
{{- else if and (eq "raftq-proxy" (get $running $target)) (ne $target "proxy-metrics") (not (hasKey $wanted $target)) -}}
{{- fail (printf "proxy.ports no longer has the port %q, but it is still the targetPort of %q in service.extraPorts, which would lose all its endpoints. Set that targetPort to your application's port, or keep the proxy's port" $target .name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Reject a new targetPort that the leader's pod lacks. Arguments: context, spec of the running StatefulSet, entry of
service.extraPorts.
*/}}
{{- define "raftq.validateLeaderPort" -}}
{{- $root := index . 0 -}}
{{- $spec := index . 1 -}}
{{- $port := index . 2 -}}
{{- $target := toString $port.targetPort -}}
{{- $moves := false -}}
{{- range include "raftq.lookUpLeaderService" $root | fromJson | dig "spec" "ports" list -}}
{{- if and (eq (int .port) (int $port.port)) (eq "TCP" (.protocol | default "TCP")) (ne (toString .targetPort) $target) -}}
{{- $moves = true -}}
{{- end -}}
{{- end -}}
{{- if $moves -}}
{{- range until (int $spec.replicas) -}}
{{- $name := printf "%s-%d" (include "raftq.name" $root) (add . (dig "ordinals" "start" 0 $spec)) -}}
{{- $pod := include "raftq.lookUpPod" (list $root $name) | fromJson -}}
{{- if eq "leader" (dig "metadata" "labels" $root.Values.roleLabel "" $pod) -}}
{{- if not (hasKey (include "raftq.portOwners" (concat $pod.spec.containers ($pod.spec.initContainers | default list)) | fromJson) $target) -}}
{{- fail (printf "service.extraPorts moves the port %q to the proxy's port %q, which the leader's pod %s does not have yet, so clients could not reach the leader during the rollout. Add the port to proxy.ports first, wait for the rollout, and change the targetPort in a second upgrade" $port.name $target $pod.metadata.name) -}}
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
