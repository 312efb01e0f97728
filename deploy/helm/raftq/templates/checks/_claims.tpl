{{/* Checks the volumes of a new installation, and the claim templates, which an upgrade cannot change. */}}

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
Reject an installation in which no pod has a PVC, while the PVC of another ordinal exists. The bootstrap record was
deleted with the earlier installation, so the agents would start a second, empty cluster.
*/}}
{{- define "raftq.validateLeftClaims" -}}
{{- $start := int .Values.ordinalsStart -}}
{{- $count := int .Values.replicaCount -}}
{{- $prefix := printf "data-%s-" (include "raftq.name" .) -}}
{{- $left := list -}}
{{- $isAnyUsed := false -}}
{{- range (include "raftq.lookUpClaims" . | fromJson).items -}}
{{- if and (regexMatch (printf "^%s(0|[1-9][0-9]*)$" $prefix) .metadata.name) (not .metadata.deletionTimestamp) -}}
{{- $left = append $left .metadata.name -}}
{{- $index := sub (trimPrefix $prefix .metadata.name | atoi) $start -}}
{{- if and (ge $index 0) (lt $index $count) }}{{ $isAnyUsed = true }}{{ end -}}
{{- end -}}
{{- end -}}
{{- if and $left (not $isAnyUsed) -}}
{{- fail (printf (print
  "an earlier installation has left PVCs that may hold its data (%s), but with replicaCount %d and ordinalsStart %d, "
  "no pod would use them, so the agents would start a new, empty cluster. To keep the data, set these values so that "
  "the earlier pods start again. To start empty, first delete those PVCs (docs/upgrade.md#uninstall)"
) (join ", " $left) $count $start) -}}
{{- end -}}
{{- end -}}

{{/*
Return the steps that replace the StatefulSet. Without it, Argo CD can prune the PVCs of a claim template that does not
protect them. Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.replacementSteps" -}}
{{- $isProtected := true -}}
{{- range (index . 1).spec.volumeClaimTemplates -}}
{{- if not (dig "annotations" "argocd.argoproj.io/sync-options" "" .metadata | contains "Prune=false") }}{{ $isProtected = false }}{{ end -}}
{{- end -}}
{{- if not $isProtected }}protect the PVCs if you use Argo CD (docs/gitops.md#protect-the-volumes-from-argo-cd), then {{ end -}}
{{- printf "run `kubectl delete statefulset %s --cascade=orphan --namespace %s`, which leaves the pods running, and repeat this upgrade with replicaCount set to the current number of pods" (index . 1).metadata.name (index . 0).Release.Namespace -}}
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
{{- $steps := include "raftq.replacementSteps" . -}}
{{- $wanted := include "raftq.text" $values.size -}}
{{- $growth := sub (include "raftq.bytes" $wanted | int64) (include "raftq.bytes" $size | int64) -}}
{{- if lt $growth 0 -}}
{{- fail (printf "persistence.size is %s, but the volumes were created with %s and cannot shrink. Set `size: %[2]s` under `persistence`. To get smaller volumes, install another Helm release and restore a backup there. If the PVCs are still Pending, they hold no data: %[3]s. Then delete the Pending PVCs and their pods" $wanted $size $steps) -}}
{{- else if $growth -}}
{{- $patch := printf `{"spec": {"resources": {"requests": {"storage": %q}}}}` $wanted -}}
{{- fail (printf "persistence.size is %s, but the volumes were created with %s, and an upgrade does not resize them. Change the existing PVCs with kubectl, then %s. Resize each PVC as in this example: kubectl patch pvc data-%s-0 --namespace %s --patch '%s'" $wanted $size $steps $name (index . 0).Release.Namespace $patch) -}}
{{- end -}}
{{- if ne $class ($values.storageClass | default "") -}}
{{- fail (printf "persistence.storageClass is %q, but the volumes were created with %q, and existing volumes cannot change their StorageClass. To use the new StorageClass for new volumes only, %s. If the PVCs are still Pending, they hold no data, so also delete those PVCs and their pods" ($values.storageClass | default "") $class $steps) -}}
{{- end -}}
{{- $annotations := include "raftq.claimAnnotations" (list (index . 0) "data" $values.annotations) -}}
{{- if or (ne (first $claim.spec.accessModes) $values.accessMode) (ne (toJson ($claim.metadata.annotations | default dict)) $annotations) -}}
{{- fail (printf "persistence.accessMode or persistence.annotations differs from the StatefulSet's claim template, which an upgrade cannot change. To change it for new volumes only, %s. Existing PVCs keep their access mode, and you can change their annotations with kubectl. If the PVCs are still Pending, they hold no data, so also delete those PVCs and their pods" $steps) -}}
{{- end -}}
{{- end -}}

{{/*
Reject a change of the claim templates. Kubernetes would reject it too, but only after Helm has changed other objects.
Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.validateExtraClaims" -}}
{{- $root := index . 0 -}}
{{- $name := (index . 1).metadata.name -}}
{{- $steps := include "raftq.replacementSteps" . -}}
{{- $wanted := include "raftq.extraClaims" $root | fromYamlArray -}}
{{- $wantedNames := list -}}
{{- range $wanted }}{{ $wantedNames = append $wantedNames .metadata.name }}{{ end -}}
{{- $running := dict -}}
{{- $runningNames := list -}}
{{- range (index . 1).spec.volumeClaimTemplates -}}
{{- /* A claim template without this label belongs to the agent, or was added by a post-renderer. */ -}}
{{- if hasKey (.metadata.labels | default dict) "raftq.io/volume" -}}
{{- $_ := set $running .metadata.name . -}}
{{- $runningNames = append $runningNames .metadata.name -}}
{{- end -}}
{{- end -}}
{{- if ne (toJson $wantedNames) (toJson $runningNames) -}}
{{- fail (printf "extraVolumeClaimTemplates: the StatefulSet has the claim templates %v, and an upgrade cannot change them to %v. To replace the StatefulSet, %s. If you add a claim template, the rollout will stall, because Kubernetes cannot add a volume to a running pod. In that case, upgrade without --wait, then delete the pods one at a time, beginning with the lowest ordinal, and wait until each is ready again. If you remove a claim template, its PVCs are kept" $runningNames $wantedNames $steps) -}}
{{- end -}}
{{- range $new := $wanted -}}
{{- $claim := $new.metadata.name -}}
{{- $old := get $running $claim -}}
{{- $size := include "raftq.text" $new.spec.resources.requests.storage -}}
{{- $oldSize := include "raftq.text" $old.spec.resources.requests.storage -}}
{{- $growth := sub (include "raftq.bytes" $size | int64) (include "raftq.bytes" $oldSize | int64) -}}
{{- if lt $growth 0 -}}
{{- fail (printf "extraVolumeClaimTemplates: the volumes of %q were created with %s, and cannot shrink to %s. Set the size back to %[2]s. If their PVCs are still Pending, they hold no data: %[4]s. Then delete the Pending PVCs and their pods" $claim $oldSize $size $steps) -}}
{{- else if $growth -}}
{{- $patch := printf `{"spec": {"resources": {"requests": {"storage": %q}}}}` $size -}}
{{- fail (printf "extraVolumeClaimTemplates: the volumes of %q were created with %s, and an upgrade does not resize them. Resize the PVC of each pod, for example with `kubectl patch pvc %[1]s-%[3]s-0 --namespace %[4]s --patch '%[5]s'`. Then %[6]s" $claim $oldSize $name $root.Release.Namespace $patch $steps) -}}
{{- end -}}
{{- $oldFields := include "raftq.claimFields" (list $old $new) | fromJson -}}
{{- range $field, $value := include "raftq.claimFields" (list $new $new) | fromJson -}}
{{- if ne (toJson $value) (index $oldFields $field | toJson) -}}
{{- $pending := printf "Existing PVCs keep the previous value. If some PVCs are Pending because of that value, upgrade without --wait, then delete only the Pending PVCs with `kubectl delete pvc NAME --namespace %s`, and their pods will start. Never delete a Bound PVC, because it holds data" $root.Release.Namespace -}}
{{- fail (printf "extraVolumeClaimTemplates: an upgrade cannot change %s of the claim template %q. Restore the previous value. To change it for new volumes only, %s. %s" $field $claim $steps $pending) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Return the fields of a claim template as JSON, normalized so that the API server's defaults do not affect a comparison.
Arguments: the claim template, and the corresponding template from the values. Only the label and annotation keys of the
second argument are included, because other tools add their own.
*/}}
{{- define "raftq.claimFields" -}}
{{- $claim := index . 0 -}}
{{- $spec := $claim.spec -}}
{{- $fields := dict "accessModes" $spec.accessModes "storageClassName" $spec.storageClassName -}}
{{- $_ := set $fields "volumeMode" ($spec.volumeMode | default "Filesystem") -}}
{{- $_ := set $fields "volumeName" ($spec.volumeName | default "") -}}
{{- $_ := set $fields "selector" (($spec.selector).matchLabels | default dict) -}}
{{- $_ := set $fields "dataSource" (pick ($spec.dataSourceRef | default $spec.dataSource | default dict) "kind" "name") -}}
{{- range $part := list "labels" "annotations" -}}
{{- $found := dict -}}
{{- range $key, $_ := index (index $ 1).metadata $part -}}
{{- $_ := set $found $key (index (index $claim.metadata $part | default dict) $key) -}}
{{- end -}}
{{- $_ := set $fields $part $found -}}
{{- end -}}
{{- toJson $fields -}}
{{- end -}}
