{{/*
Reject an upgrade whose rollout would break the quorum. Only the pods that run now and stay count: a scale-down removes
the others first, and new pods do not vote yet. If no pod stays, the user is stopping the cluster.

Kubernetes 1.37 changes the order in which a rolling update replaces the pods. Versions 1.35.0 to 1.35.3 wait
indefinitely for unready pods, and are treated like the other versions before 1.37. Arguments: context, running
StatefulSet.
*/}}
{{- define "raftq.validateQuorum" -}}
{{- $root := index . 0 -}}
{{- $statefulset := index . 1 -}}
{{- $members := int $statefulset.spec.replicas -}}
{{- $readyPods := dig "readyReplicas" 0 ($statefulset.status | default dict) | int -}}
{{- $start := dig "ordinals" "start" 0 $statefulset.spec | int -}}
{{- $newStart := int $root.Values.ordinalsStart -}}
{{- $newEnd := add $newStart (include "raftq.replicas" $root) -}}
{{- if or (int $root.Values.minReadySeconds) (lt $readyPods $members) -}}
{{- $running := list -}}
{{- $staying := list -}}
{{- range $ordinal := untilStep $start (add $start $members | int) 1 -}}
{{- $name := printf "%s-%d" $statefulset.metadata.name $ordinal -}}
{{- $found := include "raftq.lookUpPod" (list $root $name) | fromJson -}}
{{- $pod := dict "name" $name "index" (sub $ordinal $newStart) "votes" (include "raftq.isAgentReady" $found) "status" ($found.status | default dict) -}}
{{- $running = append $running $pod -}}
{{- if and (ge $ordinal $newStart) (lt $ordinal $newEnd) }}{{ $staying = append $staying $pod }}{{ end -}}
{{- end -}}
{{- include "raftq.validateRemainingQuorum" (list $root $running $staying $start) -}}
{{- with (include "raftq.updateStrategy" $root | fromYaml).rollingUpdate -}}
{{- if semverCompare ">=1.37.0-0" $root.Capabilities.KubeVersion.Version -}}
{{- include "raftq.validateUnavailableFirst" (list $root $staying (int .partition) $readyPods) -}}
{{- else -}}
{{- include "raftq.validateHighestFirst" (list $root $staying) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Reject an upgrade that removes pods from a working quorum, if the pods that stay have no quorum of their own. This does
not depend on the update strategy. Arguments: context, running pods, pods that stay, first running ordinal.
*/}}
{{- define "raftq.validateRemainingQuorum" -}}
{{- $root := index . 0 -}}
{{- $running := index . 1 -}}
{{- $staying := index . 2 -}}
{{- $voters := 0 -}}
{{- range $running }}{{ if .votes }}{{ $voters = add1 $voters }}{{ end }}{{ end -}}
{{- $unready := list -}}
{{- range $staying }}{{ if not .votes }}{{ $unready = append $unready .name }}{{ end }}{{ end -}}
{{- $hasQuorum := gt (mul 2 $voters) (len $running) -}}
{{- $keepsQuorum := lt (mul 2 (len $unready)) (len $staying) -}}
{{- if and $staying $hasQuorum (not $keepsQuorum) -}}
{{- $current := printf "`replicaCount: %d`" (len $running) -}}
{{- if ne (index . 3) (int $root.Values.ordinalsStart) }}{{ $current = printf "%s and `ordinalsStart: %d`" $current (index . 3) }}{{ end -}}
{{- fail (printf "this upgrade would keep %d of the %d pods, and the members would lose their quorum, because no agent is ready in %s. Repair %s first (`kubectl describe pod %[4]s --namespace %[5]s` shows its state). If this upgrade is the repair, set %[6]s until the pods are ready" (len $staying) (len $running) (join ", " $unready) (first $unready) $root.Release.Namespace $current) -}}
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
{{- fail (printf "the agent in the pod %s is not ready, and if this upgrade changes the pods, it would restart %s without waiting for %[1]s, so the members would lose their quorum. Wait for %[1]s, or repair it (`kubectl describe pod %[1]s --namespace %[3]s` shows its state). If this upgrade is the repair, set `type: OnDelete` under `updateStrategy`, upgrade, and then delete the pods one at a time, beginning with %[1]s" $unready $stopped (index . 0).Release.Namespace) -}}
{{- end -}}
{{- end -}}

{{/*
Check a rollout from Kubernetes 1.37 on. It begins by deleting all unavailable pods at once, even if their agents vote
(kubernetes/kubernetes#137666). A pod is unavailable until it has been Ready for minReadySeconds. The upgrade passes if
there is no quorum, or if only one pod is unavailable, which any rollout has to replace. It also passes if no pod is
Ready, as after a mistyped probe, because it is then probably the repair. That interrupts the clients whom NAME-leader
still sends to an unready leader. Arguments: context, pods, partition, number of Ready pods before the upgrade.
*/}}
{{- define "raftq.validateUnavailableFirst" -}}
{{- $root := index . 0 -}}
{{- $pods := index . 1 -}}
{{- $quorum := add1 (div (len $pods) 2) -}}
{{- $minReady := int $root.Values.minReadySeconds -}}
{{- $hasReadyPod := gt (index . 3) 0 -}}
{{- $voters := 0 -}}
{{- $deletedVoters := list -}}
{{- $deletedOthers := list -}}
{{- range $pod := $pods -}}
{{- $isAvailable := false -}}
{{- range $pod.status.conditions -}}
{{- if and (eq .type "Ready") (eq .status "True") -}}
{{- $since := toDate "2006-01-02T15:04:05Z07:00" (.lastTransitionTime | default "") | unixEpoch -}}
{{- $isAvailable = or (not $minReady) (ge (sub (now | unixEpoch) $since) $minReady) -}}
{{- end -}}
{{- end -}}
{{- if $pod.votes }}{{ $voters = add1 $voters }}{{ end -}}
{{- if and (not $isAvailable) (ge $pod.index (index $ 2)) -}}
{{- if $pod.votes }}{{ $deletedVoters = append $deletedVoters $pod.name }}{{ else }}{{ $deletedOthers = append $deletedOthers $pod.name }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $deleted := concat $deletedOthers $deletedVoters -}}
{{- if and $hasReadyPod (gt (len $deleted) 1) (ge $voters $quorum) (lt (sub $voters (len $deletedVoters)) $quorum) -}}
{{- $state := $minReady | empty | ternary "are not Ready" (printf "have not been Ready for %d seconds (minReadySeconds)" $minReady) -}}
{{- fail (printf "the pods %s %s, and if this upgrade changes the pods, Kubernetes would delete them all at once, so the members would lose their quorum. Wait for these pods, or repair them (`kubectl describe pod %s --namespace %s` shows the state of the first). If this upgrade is the repair, set `type: OnDelete` under `updateStrategy`, upgrade, and then delete the pods one at a time, beginning with %[3]s" (join ", " $deleted) $state (first $deleted) $root.Release.Namespace) -}}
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
