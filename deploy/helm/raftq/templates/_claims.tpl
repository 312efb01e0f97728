{{/* Templates for the PersistentVolumeClaims (PVCs): their protection, and extraVolumeClaimTemplates. */}}

{{/*
Render the pod annotations that keep Argo CD from pruning the pods and PVCs while the StatefulSet is replaced. If Argo CD
tracks by label and the Application is named NAME, it prunes every pod and PVC that has no StatefulSet.

The PVCs cannot be annotated here, because claim templates are immutable and do not affect existing PVCs. The pods' sync
wave protects them instead. Argo CD prunes in the reverse order of the waves, so the PVCs move behind the wave that
creates the StatefulSet, and by then they have an owner again. Argo CD ignores these annotations on pods with an owner.
*/}}
{{- define "raftq.pruneProtection" -}}
argocd.argoproj.io/sync-options: Prune=false
argocd.argoproj.io/sync-wave: "1"
{{- end -}}

{{/*
Render the application's claim templates as a YAML list. Kubernetes gives every PVC the labels of the StatefulSet's
selector, so the label raftq.io/volume distinguishes these PVCs from the agents' own. That label must never change,
because claim templates are immutable.
*/}}
{{- define "raftq.extraClaims" -}}
{{- $claims := deepCopy (.Values.extraVolumeClaimTemplates | default list) -}}
{{- range $claims -}}
{{- $_ := merge . (dict "apiVersion" "v1" "kind" "PersistentVolumeClaim") -}}
{{- $_ := set .metadata "labels" (set (.metadata.labels | default dict) "raftq.io/volume" "application") -}}
{{- end -}}
{{- toYaml $claims -}}
{{- end -}}

{{/*
Reject a claim template that has the name of another volume of the pod. Kubernetes would silently replace that volume
with the PVC.
*/}}
{{- define "raftq.validateExtraClaimNames" -}}
{{- $owners := dict -}}
{{- $volumes := list "data" "auth" "peers" "token" "members" "kubernetes-api" -}}
{{- if .Values.tls.enabled }}{{ $volumes = append $volumes "http-tls" }}{{ end -}}
{{- range $volumes -}}
{{- $_ := set $owners (include "raftq.volume" (list $ .)) "the chart" -}}
{{- end -}}
{{- range .Values.extraVolumes }}{{ $_ := set $owners .name "extraVolumes" }}{{ end -}}
{{- range .Values.extraVolumeClaimTemplates -}}
{{- $name := .metadata.name -}}
{{- with get $owners $name -}}
{{- fail (printf "extraVolumeClaimTemplates: the volume name %q is already used by %s; choose another name" $name .) -}}
{{- end -}}
{{- $_ := set $owners $name "another claim template" -}}
{{- end -}}
{{- end -}}

{{/*
Reject a change of the claim templates. Kubernetes would reject it too, but only after Helm has changed other objects.
Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.validateExtraClaims" -}}
{{- $root := index . 0 -}}
{{- $name := (index . 1).metadata.name -}}
{{- $steps := printf "run `kubectl delete statefulset %s --cascade=orphan --namespace %s`, which leaves the pods running, and repeat this upgrade with replicaCount set to the current number of pods" $name $root.Release.Namespace -}}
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
{{- fail (printf "extraVolumeClaimTemplates: the volumes of %q were created with %s, and cannot shrink to %s. Set the size back to %[2]s" $claim $oldSize $size) -}}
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
