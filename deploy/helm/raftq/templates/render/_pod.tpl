{{/* Parts of the StatefulSet: the pods' annotations, security contexts and containers, and the claim templates. */}}

{{- define "raftq.podAnnotations" -}}
{{- $own := set (include "raftq.pruneProtection" . | fromYaml) "kubectl.kubernetes.io/default-container" "agent" -}}
{{- mergeOverwrite $own (.Values.podAnnotations | default dict) | toYaml -}}
{{- end -}}

{{/*
Render the pod annotations that keep Argo CD from pruning the pods and PVCs while the StatefulSet is replaced. If Argo CD
tracks by label and the Application is named NAME, it prunes every pod and PVC that has no StatefulSet.

The sync wave is for PVCs without the annotations of `raftq.claimAnnotations`. Argo CD prunes in the reverse order of
the waves, so those PVCs move behind the wave that creates the StatefulSet, and by then they have an owner again.
Argo CD ignores these annotations on pods with an owner.
*/}}
{{- define "raftq.pruneProtection" -}}
argocd.argoproj.io/sync-options: Prune=false
argocd.argoproj.io/sync-wave: "1"
{{- end -}}

{{/* Render the security context that all containers of an agent's pod share. */}}
{{- define "raftq.sharedSecurityContext" -}}
{{- $context := include "raftq.podSecurityContext" . | fromYaml -}}
{{- range $key, $_ := include "raftq.ownIdentity" . | fromJson }}{{ $context = omit $context $key }}{{ end -}}
{{- toYaml $context -}}
{{- end -}}

{{/* Return the security context of the agent and the proxy as JSON. */}}
{{- define "raftq.ownSecurityContext" -}}
{{- $context := include "raftq.ownIdentity" . | fromJson -}}
{{- range $key, $value := .Values.securityContext }}{{ $_ := set $context $key $value }}{{ end -}}
{{- toJson $context -}}
{{- end -}}

{{/* Render the user's containers, and add the preStop hook and runAsNonRoot. Arguments: context, containers. */}}
{{- define "raftq.userContainers" -}}
{{- $root := index . 0 -}}
{{- $containers := deepCopy (index . 1) -}}
{{- if include "raftq.addsDrainHook" $root -}}
{{- $names := include "raftq.containersToDrain" $root | fromJsonArray -}}
{{- $hook := dict "sleep" (dict "seconds" (int $root.Values.drainSeconds)) -}}
{{- range $containers -}}
{{- if has .name $names }}{{ $_ := set . "lifecycle" (set (.lifecycle | default dict) "preStop" $hook) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $restricted := include "raftq.restrictedContainers" $root | fromJsonArray -}}
{{- range $containers -}}
{{- if has .name $restricted }}{{ $_ := set .securityContext "runAsNonRoot" true }}{{ end -}}
{{- end -}}
{{- include "raftq.containers" $containers -}}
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
{{- $metadata := .metadata -}}
{{- with include "raftq.claimAnnotations" (list $ .metadata.name .metadata.annotations) | fromJson -}}
{{- $_ := set $metadata "annotations" . -}}
{{- end -}}
{{- end -}}
{{- toYaml $claims -}}
{{- end -}}

{{/*
Return the annotations of a claim template as JSON: the user's, and the options that keep Argo CD from deleting the PVCs
and from reporting them as out of sync. An option that the user has set keeps its value. A running claim template that
lacks the options does not get them, because Kubernetes would reject the upgrade. Arguments: context, name of the claim
template, the user's annotations.
*/}}
{{- define "raftq.claimAnnotations" -}}
{{- $given := index . 2 | default dict -}}
{{- $protection := dict -}}
{{- range $key, $defaults := dict
  "argocd.argoproj.io/sync-options" (list "Prune=false" "Delete=false")
  "argocd.argoproj.io/compare-options" (list "IgnoreExtraneous")
-}}
{{- $options := get $given $key | default "" | toString | nospace | splitList "," | compact -}}
{{- $names := list -}}
{{- range $options }}{{ $names = append $names (splitList "=" . | first) }}{{ end -}}
{{- range $defaults -}}
{{- if not (has (splitList "=" . | first) $names) }}{{ $options = append $options . }}{{ end -}}
{{- end -}}
{{- $_ := set $protection $key (join "," $options) -}}
{{- end -}}
{{- $annotations := merge (deepCopy $protection) $given -}}
{{- range $running := dig "spec" "volumeClaimTemplates" list (index . 0).Values.running.statefulSet -}}
{{- range $key, $value := eq $running.metadata.name (index $ 1) | ternary $protection dict -}}
{{- if ne $value (dig "annotations" $key "" $running.metadata) }}{{ $annotations = $given }}{{ end -}}
{{- end -}}
{{- end -}}
{{- toJson $annotations -}}
{{- end -}}

{{- /*
The pods' affinity. The scheduler ignores all soft spread constraints on a node that lacks the label of any of them,
such as a zone, so an anti-affinity repeats the constraint for nodes. It is left out if the user's affinity has a
preference, because the scheduler adds up preferences, and this one could outweigh the user's.
*/}}
{{- define "raftq.affinity" -}}
{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- $preferred := "preferredDuringSchedulingIgnoredDuringExecution" }}
{{- $spreads := false }}
{{- range .Values.topologySpreadConstraints }}
{{- if and (eq .topologyKey "kubernetes.io/hostname") (not .labelSelector) }}
{{- $spreads = true }}
{{- end }}
{{- end }}
{{- range $affinity }}
{{- if get (. | default dict) $preferred }}
{{- $spreads = false }}
{{- end }}
{{- end }}
{{- if $spreads }}
{{- $selector := dict "matchLabels" (include "raftq.selector" . | fromYaml) }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
{{- $rules := list (dict "weight" 100 "podAffinityTerm" $term) }}
{{- $_ := set $affinity "podAntiAffinity" (set ($affinity.podAntiAffinity | default dict) $preferred $rules) }}
{{- end }}
{{- toYaml $affinity }}
{{- end }}
