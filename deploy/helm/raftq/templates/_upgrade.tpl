{{/*
Check the values against the running StatefulSet before an upgrade changes anything. Each failure message gives the
remedy. If the chart is rendered without access to Kubernetes, the lookups find nothing, and these checks pass.
*/}}
{{- define "raftq.validateUpgrade" -}}
{{- $name := include "raftq.name" . -}}
{{- with .Values.running.statefulSet -}}
{{- include "raftq.validatePeersSecret" (list $ .) -}}
{{- include "raftq.validateTlsUpgrade" (list $ .) -}}
{{- include "raftq.validateClaims" (list $ .) -}}
{{- include "raftq.validateExtraClaims" (list $ .) -}}
{{- include "raftq.validateReplicas" (list $ .) -}}
{{- include "raftq.validateRoleLabel" (list $ .) -}}
{{- include "raftq.validateProxyUpgrade" (list $ .) -}}
{{- include "raftq.validateRoutesUpgrade" (list $ .) -}}
{{- include "raftq.validateUserUpgrade" (list $ .) -}}
{{- include "raftq.validateQuorum" (list $ .) -}}
{{- else -}}
{{- include "raftq.validateSize" . -}}
{{- end -}}
{{- include "raftq.validateProtocols" . -}}
{{- include "raftq.validateExposure" . -}}
{{- include "raftq.validateKeptUser" . -}}
{{- /* Changing NAME would replace the running raftq cluster with an empty one. */ -}}
{{- range include "raftq.lookUpStatefulSets" . | fromJsonArray -}}
{{- $release := dig "annotations" "meta.helm.sh/release-name" "" .metadata -}}
{{- $chart := regexReplaceAll "-[0-9]+[.][0-9]+[.].*$" (dig "labels" "helm.sh/chart" "" .metadata) "" -}}
{{- if and (eq $release $.Release.Name) (eq $chart $.Chart.Name) (ne .metadata.name $name) -}}
{{- fail (printf "cannot change the name to %q: this Helm release already has the StatefulSet %q, and renamed pods would not use its volumes. Restore the previous fullnameOverride, or install a separate Helm release" $name .metadata.name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Reject a replicaCount that differs from the number that `kubectl scale` or an autoscaler has set. Helm 4 uses
server-side apply, so the API server would report a conflict, but only after Helm has changed other objects. Arguments:
context, running StatefulSet.
*/}}
{{- define "raftq.validateReplicas" -}}
{{- $wanted := include "raftq.replicas" (index . 0) | int -}}
{{- $name := (index . 1).metadata.name -}}
{{- $namespace := (index . 0).Release.Namespace -}}
{{- $running := int (index . 1).spec.replicas -}}
{{- range (index . 1).metadata.managedFields -}}
{{- if and (ne $wanted $running) (eq "scale" (dig "subresource" "" .)) (hasKey (dig "fieldsV1" "f:spec" dict .) "f:replicas") -}}
{{- fail (printf "replicaCount is %d, but `kubectl scale` or an autoscaler has scaled the StatefulSet to %d. To keep the current number of pods, set externalScaling=true. To change it, run `kubectl scale statefulset %s --replicas=%[1]d --namespace %[4]s` and repeat this upgrade with replicaCount set to the current number of pods. Before you scale down, read docs/operations.md#scale" $wanted $running $name $namespace) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Reject another roleLabel while the agents keep running. The Services would select the new key at once, but the leader
sets the old key until its pod is replaced. Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.validateRoleLabel" -}}
{{- $root := index . 0 -}}
{{- $spec := (index . 1).spec -}}
{{- if and (int $spec.replicas) (include "raftq.replicas" $root | int) -}}
{{- range $container := $spec.template.spec.containers -}}
{{- range .env -}}
{{- if and (eq $container.name "agent") (eq .name "RAFTQ_LABEL_KEY") (ne .value $root.Values.roleLabel) -}}
{{- fail (printf "roleLabel is %q, but the running agents set the label %q, so the leader's Service would have no endpoint during the rollout. Set roleLabel=%[2]s. To change the key, first scale to 0 pods, and also change the selectors of your own Services (docs/operations.md#change-the-key-of-the-leader-label)" $root.Values.roleLabel .value) -}}
{{- end -}}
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

{{/*
Reject new volumes smaller than 64Mi, which would soon be permanently full: the agent reserves 16 MiB, and the Raft log
grows by another 16 MiB between two snapshots. Existing volumes are not checked, because the storage provider may have
made them larger than requested.
*/}}
{{- define "raftq.validateSize" -}}
{{- $size := include "raftq.text" .Values.persistence.size -}}
{{- if lt (include "raftq.bytes" $size | int64) (include "raftq.bytes" "64Mi" | int64) -}}
{{- fail (printf "persistence.size %s is too small: each member needs at least 64Mi, plus three times the size of the replicated data" $size) -}}
{{- end -}}
{{- end -}}

{{/*
Reject a change of the agents' claim template. Kubernetes would reject it too, but only after Helm has changed other
objects. Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.validateClaims" -}}
{{- $values := (index . 0).Values.persistence -}}
{{- $name := (index . 1).metadata.name -}}
{{- $claim := first (index . 1).spec.volumeClaimTemplates -}}
{{- $size := $claim.spec.resources.requests.storage -}}
{{- $class := hasKey $claim.spec "storageClassName" | ternary ($claim.spec.storageClassName | default "-") "" -}}
{{- $steps := printf "run `kubectl delete statefulset %s --cascade=orphan --namespace %s`, which leaves the pods running, and repeat this upgrade with replicaCount set to the current number of pods" $name (index . 0).Release.Namespace -}}
{{- $wanted := include "raftq.text" $values.size -}}
{{- $growth := sub (include "raftq.bytes" $wanted | int64) (include "raftq.bytes" $size | int64) -}}
{{- if lt $growth 0 -}}
{{- fail (printf "persistence.size is %s, but the volumes were created with %s and cannot shrink. Set persistence.size=%[2]s. To get smaller volumes, install another Helm release and restore a backup there" $wanted $size) -}}
{{- else if $growth -}}
{{- $patch := printf `{"spec": {"resources": {"requests": {"storage": %q}}}}` $wanted -}}
{{- fail (printf "persistence.size is %s, but the volumes were created with %s, and an upgrade does not resize them. Change the existing PVCs with kubectl, then %s. Resize each PVC as in this example: kubectl patch pvc data-%s-0 --namespace %s --patch '%s'" $wanted $size $steps $name (index . 0).Release.Namespace $patch) -}}
{{- end -}}
{{- if ne $class ($values.storageClass | default "") -}}
{{- fail (printf "persistence.storageClass is %q, but the volumes were created with %q, and existing volumes cannot change their StorageClass. To use the new StorageClass for new volumes only, %s. If the PVCs are still Pending, they hold no data, so also delete those PVCs and their pods" ($values.storageClass | default "") $class $steps) -}}
{{- end -}}
{{- if or (ne (first $claim.spec.accessModes) $values.accessMode) (ne (toJson ($claim.metadata.annotations | default dict)) (toJson ($values.annotations | default dict))) -}}
{{- fail (printf "persistence.accessMode or persistence.annotations differs from the StatefulSet's claim template, which an upgrade cannot change. To change it for new volumes only, %s. Existing PVCs keep their access mode, and you can change their annotations with kubectl" $steps) -}}
{{- end -}}
{{- end -}}

{{/* Convert a quantity such as 1.5Gi, 1e9 or 107374182400m (which is how Kubernetes stores 0.1Gi) to bytes. */}}
{{- define "raftq.bytes" -}}
{{- $unit := regexFind "[A-Za-z]+$" . -}}
{{- $power := regexFind "[kKMGTPE]" $unit | lower | default "-" -}}
{{- $bytes := divf (trimSuffix $unit . | float64) (eq $unit "m" | ternary 1000 1) -}}
{{- range until (index (dict "-" 0 "k" 1 "m" 2 "g" 3 "t" 4 "p" 5 "e" 6) $power) -}}
{{- $bytes = mulf $bytes (hasSuffix "i" $unit | ternary 1024 1000) -}}
{{- end -}}
{{- ceil $bytes | int64 -}}
{{- end -}}

{{/*
Render the update strategy. A rolling update always gets a partition. Without the field `rollingUpdate`, Kubernetes
recreates a pod with a low ordinal from the old template, and version 1.37 deletes that pod again before it starts, for
ever. OnDelete never gets the field, which Kubernetes would reject, and which reused values may still contain.
*/}}
{{- define "raftq.updateStrategy" -}}
{{- $given := .Values.updateStrategy | default dict -}}
{{- if eq "OnDelete" ($given.type | default "") -}}
type: OnDelete
{{- else -}}
{{- $rolling := deepCopy ($given.rollingUpdate | default dict) -}}
{{- $_ := set $rolling "partition" (int $rolling.partition) -}}
{{- toYaml (dict "type" "RollingUpdate" "rollingUpdate" $rolling) -}}
{{- end -}}
{{- end -}}

{{/*
Reject an upgrade whose rollout would break the quorum. Kubernetes 1.37 changes the order in which a rolling update
replaces the pods. Versions 1.35.0 to 1.35.3 wait indefinitely for unready pods, and are treated like the other versions
before 1.37. Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.validateQuorum" -}}
{{- $root := index . 0 -}}
{{- $statefulset := index . 1 -}}
{{- $members := int $statefulset.spec.replicas -}}
{{- $start := dig "ordinals" "start" 0 $statefulset.spec | int -}}
{{- $rolling := (include "raftq.updateStrategy" $root | fromYaml).rollingUpdate -}}
{{- if and $rolling (or (int $root.Values.minReadySeconds) (lt (dig "readyReplicas" 0 $statefulset.status | int) $members)) -}}
{{- $pods := list -}}
{{- range until $members -}}
{{- $name := printf "%s-%d" $statefulset.metadata.name (add $start .) -}}
{{- $pod := include "raftq.lookUpPod" (list $root $name) | fromJson -}}
{{- $pods = append $pods (dict "name" $name "votes" (include "raftq.isAgentReady" $pod) "status" ($pod.status | default dict)) -}}
{{- end -}}
{{- if semverCompare ">=1.37.0-0" $root.Capabilities.KubeVersion.Version -}}
{{- include "raftq.validateUnavailableFirst" (list $root $pods (int $rolling.partition)) -}}
{{- else -}}
{{- include "raftq.validateHighestFirst" (list $root $pods) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Check a rollout before Kubernetes 1.37. With podManagementPolicy Parallel, it begins at the highest ordinal and does not
wait for unready pods with lower ordinals (kubernetes/kubernetes#96218). If exactly a quorum of agents is ready, the
rollout would stop one of them. Arguments: context, pods.
*/}}
{{- define "raftq.validateHighestFirst" -}}
{{- $pods := index . 1 -}}
{{- $ready := 0 -}}
{{- $unready := "" -}}
{{- $stopped := "" -}}
{{- range $pods -}}
{{- if .votes -}}
{{- $ready = add1 $ready -}}
{{- $stopped = and $unready .name -}}
{{- else -}}
{{- $unready = $unready | default .name -}}
{{- end -}}
{{- end -}}
{{- if and $stopped (eq $ready (add1 (div (len $pods) 2))) -}}
{{- fail (printf "the agent in the pod %s is not ready, and if this upgrade changes the pods, it would restart %s without waiting for %[1]s, so the members would lose their quorum. Repair %[1]s first (`kubectl describe pod %[1]s --namespace %[3]s` shows its state). If this upgrade is the repair, set updateStrategy.type=OnDelete, upgrade, and then delete the pods one at a time, beginning with %[1]s" $unready $stopped (index . 0).Release.Namespace) -}}
{{- end -}}
{{- end -}}

{{/*
Check a rollout from Kubernetes 1.37 on. It begins by deleting all unavailable pods at once, even if their agents vote
(kubernetes/kubernetes#137666). A pod is unavailable until it has been Ready for minReadySeconds. The upgrade passes if
it cannot make things worse: if there is no quorum, if no pod is Ready to serve clients, or if only one pod is
unavailable, which any rollout has to replace. Arguments: context, pods, partition.
*/}}
{{- define "raftq.validateUnavailableFirst" -}}
{{- $root := index . 0 -}}
{{- $pods := index . 1 -}}
{{- $quorum := add1 (div (len $pods) 2) -}}
{{- $minReady := int $root.Values.minReadySeconds -}}
{{- $serves := false -}}
{{- $voters := 0 -}}
{{- $deletedVoters := list -}}
{{- $deletedOthers := list -}}
{{- range $index, $pod := $pods -}}
{{- $isAvailable := false -}}
{{- range $pod.status.conditions -}}
{{- if and (eq .type "Ready") (eq .status "True") -}}
{{- $serves = true -}}
{{- $since := toDate "2006-01-02T15:04:05Z07:00" (.lastTransitionTime | default "") | unixEpoch -}}
{{- $isAvailable = or (not $minReady) (ge (sub (now | unixEpoch) $since) $minReady) -}}
{{- end -}}
{{- end -}}
{{- if $pod.votes }}{{ $voters = add1 $voters }}{{ end -}}
{{- if and (not $isAvailable) (ge $index (index $ 2)) -}}
{{- if $pod.votes }}{{ $deletedVoters = append $deletedVoters $pod.name }}{{ else }}{{ $deletedOthers = append $deletedOthers $pod.name }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $deleted := concat $deletedOthers $deletedVoters -}}
{{- if and $serves (gt (len $deleted) 1) (ge $voters $quorum) (lt (sub $voters (len $deletedVoters)) $quorum) -}}
{{- $state := $minReady | empty | ternary "are not Ready" (printf "have not been Ready for %d seconds (minReadySeconds)" $minReady) -}}
{{- fail (printf "the pods %s %s, and if this upgrade changes the pods, Kubernetes would delete them all at once, so the members would lose their quorum. Wait for these pods, or repair them (`kubectl describe pod %s --namespace %s` shows the state of the first). If this upgrade is the repair, set updateStrategy.type=OnDelete, upgrade, and then delete the pods one at a time, beginning with %[3]s" (join ", " $deleted) $state (first $deleted) $root.Release.Namespace) -}}
{{- end -}}
{{- end -}}

{{/*
Return "true" if the agent in a pod is ready, or else nothing. When a node is lost, Kubernetes clears only the condition
Ready of its pods, and their containers still appear to be ready. The agent in an unready pod therefore counts only if
another container or a readiness gate explains the condition. That explanation can be older than the loss of the node, so
an agent never counts once its pod is being deleted or evicted.
*/}}
{{- define "raftq.isAgentReady" -}}
{{- $status := .status | default dict -}}
{{- $isReady := false -}}
{{- $isCurrent := false -}}
{{- range concat ($status.containerStatuses | default list) ($status.initContainerStatuses | default list) -}}
{{- if eq .name "agent" }}{{ $isReady = .ready }}{{ else if not .ready }}{{ $isCurrent = true }}{{ end -}}
{{- end -}}
{{- range $status.conditions -}}
{{- if and (eq .type "DisruptionTarget") (eq .status "True") }}{{ $isReady = false }}{{ end -}}
{{- if and (eq .type "Ready") (or (eq .status "True") (eq (.reason | default "") "ReadinessGatesNotReady")) }}{{ $isCurrent = true }}{{ end -}}
{{- end -}}
{{- if and $isReady $isCurrent (not (dig "metadata" "deletionTimestamp" "" .)) }}true{{ end -}}
{{- end -}}
