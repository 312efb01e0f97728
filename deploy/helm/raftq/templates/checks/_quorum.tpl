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
{{- fail (printf "the agent in the pod %s is not ready, and if this upgrade changes the pods, it would restart %s without waiting for %[1]s, so the members would lose their quorum. Repair %[1]s first (`kubectl describe pod %[1]s --namespace %[3]s` shows its state). If this upgrade is the repair, set `type: OnDelete` under `updateStrategy`, upgrade, and then delete the pods one at a time, beginning with %[1]s" $unready $stopped (index . 0).Release.Namespace) -}}
{{- end -}}
{{- end -}}

{{/*
Check a rollout from Kubernetes 1.37 on. It begins by deleting all unavailable pods at once, even if their agents vote
(kubernetes/kubernetes#137666). A pod is unavailable until it has been Ready for minReadySeconds. The upgrade passes if
there is no quorum, or if only one pod is unavailable, which any rollout has to replace. It also passes if no pod is
Ready, as after a mistyped probe, because it is then probably the repair. That interrupts the clients whom NAME-leader
still sends to an unready leader. Arguments: context, pods, partition.
*/}}
{{- define "raftq.validateUnavailableFirst" -}}
{{- $root := index . 0 -}}
{{- $pods := index . 1 -}}
{{- $quorum := add1 (div (len $pods) 2) -}}
{{- $minReady := int $root.Values.minReadySeconds -}}
{{- $hasReadyPod := false -}}
{{- $voters := 0 -}}
{{- $deletedVoters := list -}}
{{- $deletedOthers := list -}}
{{- range $index, $pod := $pods -}}
{{- $isAvailable := false -}}
{{- range $pod.status.conditions -}}
{{- if and (eq .type "Ready") (eq .status "True") -}}
{{- $hasReadyPod = true -}}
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
