{{/* Parts of the StatefulSet: the pods' annotations, security contexts and containers, and the claim templates. */}}

{{- define "raftq.podAnnotations" -}}
{{- $own := set (include "raftq.pruneProtection" . | fromYaml) "kubectl.kubernetes.io/default-container" "agent" -}}
{{- mergeOverwrite $own (.Values.podAnnotations | default dict) | toYaml -}}
{{- end -}}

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
{{- end -}}
{{- toYaml $claims -}}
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
