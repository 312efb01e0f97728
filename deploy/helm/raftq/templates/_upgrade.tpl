{{/*
Checks against the running cluster, before an upgrade changes anything. Each fails with a message that says what to do.
Where the chart is rendered without access to the cluster, `lookup` finds nothing, and they pass.
*/}}
{{- define "raftq.validateUpgrade" -}}
{{- $name := include "raftq.name" . -}}
{{- with .Values.running.statefulSet -}}
{{- include "raftq.validatePeersSecret" (list $ .) -}}
{{- include "raftq.validateClaims" (list $ .) -}}
{{- include "raftq.validateExtraClaims" (list $ .) -}}
{{- include "raftq.validateReplicas" (list $ .) -}}
{{- include "raftq.validateQuorum" (list $ .) -}}
{{- else -}}
{{- include "raftq.validateSize" . -}}
{{- end -}}
{{- /* Another name would replace the running cluster by an empty one. */ -}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items -}}
{{- $release := dig "annotations" "meta.helm.sh/release-name" "" .metadata -}}
{{- $chart := regexReplaceAll "-[0-9]+[.][0-9]+[.].*$" (dig "labels" "helm.sh/chart" "" .metadata) "" -}}
{{- if and (eq $release $.Release.Name) (eq $chart $.Chart.Name) (ne .metadata.name $name) -}}
{{- fail (printf "name %q: this release already has the StatefulSet %q, whose volumes a new name would not use (restore fullnameOverride, or install another release)" $name .metadata.name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Helm 4 applies on the server, which rejects another number than `kubectl scale` or an autoscaler has set, but only after
other objects have changed.
*/}}
{{- define "raftq.validateReplicas" -}}
{{- $wanted := include "raftq.replicas" (index . 0) | int -}}
{{- $name := (index . 1).metadata.name -}}
{{- $running := int (index . 1).spec.replicas -}}
{{- range (index . 1).metadata.managedFields -}}
{{- if and (ne $wanted $running) (eq "scale" (dig "subresource" "" .)) (hasKey (dig "fieldsV1" "f:spec" dict .) "f:replicas") -}}
{{- fail (printf "replicaCount %d: `kubectl scale` or an autoscaler has set the number to %d. To keep it, set externalScaling=true. To change it: kubectl scale statefulset %s --replicas=%[1]d, and repeat this upgrade" $wanted $running $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
A smaller volume is soon full for good: the agent reserves 16 MiB, and the log grows by as much between two snapshots.
Running members keep what they have, because the storage may have given them more than they asked for.
*/}}
{{- define "raftq.validateSize" -}}
{{- $size := include "raftq.text" .Values.persistence.size -}}
{{- if lt (include "raftq.bytes" $size | int64) (include "raftq.bytes" "64Mi" | int64) -}}
{{- fail (printf "persistence.size %s: a member needs at least 64Mi, and three times the size of the document beside that" $size) -}}
{{- end -}}
{{- end -}}

{{/* Kubernetes rejects a change of the claim template, but after Helm has changed other objects. */}}
{{- define "raftq.validateClaims" -}}
{{- $values := (index . 0).Values.persistence -}}
{{- $name := (index . 1).metadata.name -}}
{{- $claim := first (index . 1).spec.volumeClaimTemplates -}}
{{- $size := $claim.spec.resources.requests.storage -}}
{{- $class := hasKey $claim.spec "storageClassName" | ternary ($claim.spec.storageClassName | default "-") "" -}}
{{- $steps := printf "Change the existing claims by kubectl, run `kubectl delete statefulset %s --cascade=orphan --namespace %s`, which stops no pod, and repeat this upgrade" $name (index . 0).Release.Namespace -}}
{{- $wanted := include "raftq.text" $values.size -}}
{{- $growth := sub (include "raftq.bytes" $wanted | int64) (include "raftq.bytes" $size | int64) -}}
{{- if lt $growth 0 -}}
{{- fail (printf "persistence.size %s: the volumes were created with %s, and volumes cannot shrink. Set persistence.size=%[2]s. For smaller volumes, install another release and restore a backup there" $wanted $size) -}}
{{- else if $growth -}}
{{- $patch := printf `{"spec": {"resources": {"requests": {"storage": %q}}}}` $wanted -}}
{{- fail (printf "persistence.size %s: the volumes were created with %s, and Kubernetes does not resize them by an upgrade. %s. For each claim: kubectl patch pvc data-%s-0 --patch '%s'" $wanted $size $steps $name $patch) -}}
{{- end -}}
{{- if ne $class ($values.storageClass | default "") -}}
{{- fail (printf "persistence.storageClass %q: the volumes were created with %q, and stay there. For new volumes only: run `kubectl delete statefulset %s --cascade=orphan --namespace %s`, which stops no pod, and repeat this upgrade. If the claims are still Pending, they hold no data: delete them and their pods too" ($values.storageClass | default "") $class $name (index . 0).Release.Namespace) -}}
{{- end -}}
{{- if or (ne (first $claim.spec.accessModes) $values.accessMode) (ne (toJson ($claim.metadata.annotations | default dict)) (toJson ($values.annotations | default dict))) -}}
{{- fail (printf "persistence: accessMode or annotations differ from those of the claims, which an upgrade cannot change. %s" $steps) -}}
{{- end -}}
{{- end -}}

{{/* Number of bytes of a quantity such as 1.5Gi, 1e9, or 107374182400m, which Kubernetes makes of 0.1Gi. */}}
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
A rolling update with podManagementPolicy Parallel begins at the highest ordinal and does not wait for unready pods with
lower ones (kubernetes/kubernetes#96218). With just a quorum ready, it would stop one of these. From 1.37 on it does wait.
Kubernetes 1.35.0 to 1.35.3 wait too, but for ever, and the next patch release goes on without waiting.
*/}}
{{- define "raftq.validateQuorum" -}}
{{- $root := index . 0 -}}
{{- $statefulset := index . 1 -}}
{{- $members := int $statefulset.spec.replicas -}}
{{- $start := dig "ordinals" "start" 0 $statefulset.spec | int -}}
{{- $ready := dig "readyReplicas" 0 $statefulset.status | int -}}
{{- $waits := or (semverCompare ">=1.37.0-0" $root.Capabilities.KubeVersion.Version) (eq "OnDelete" (dig "type" "" ($root.Values.updateStrategy | default dict))) -}}
{{- if and (not $waits) (lt $ready $members) (eq $ready (add1 (div $members 2) | int)) -}}
{{- $unready := "" -}}
{{- $stopped := "" -}}
{{- range until $members -}}
{{- $pod := printf "%s-%d" $statefulset.metadata.name (add $start .) -}}
{{- $conditions := dig "status" "conditions" list (lookup "v1" "Pod" $root.Release.Namespace $pod) -}}
{{- if has "Ready=True" (include "raftq.conditions" $conditions | splitList " ") -}}
{{- $stopped = and $unready $pod -}}
{{- else -}}
{{- $unready = $unready | default $pod -}}
{{- end -}}
{{- end -}}
{{- if $stopped -}}
{{- fail (printf "%s is not ready, and this upgrade would stop %s without waiting for it: no quorum. First repair %[1]s (kubectl describe pod %[1]s). If the upgrade itself repairs it: set updateStrategy.type=OnDelete, and delete %[1]s first, then the others one by one" $unready $stopped) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "raftq.conditions" -}}
{{- range . }}{{ .type }}={{ .status }} {{ end -}}
{{- end -}}
