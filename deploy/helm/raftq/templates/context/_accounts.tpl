{{/*
Helm deletes an object at once, but the pods change one at a time, and an agent without its ServiceAccount cannot route
traffic. The chart therefore keeps the accounts that pods use, and their bindings, until an upgrade finds them unused.
*/}}

{{/*
Store two lists in `.Values.running`. `formerAccounts` has the names of the ServiceAccounts that the pods are leaving.
`keptAccounts` has the metadata of those that Helm would delete although pods use them.

If the chart creates neither the account nor the Roles, both lists are empty. Those values are meant for users with few
permissions, and a forbidden lookup would fail their upgrade.
*/}}
{{- define "raftq.findAccounts" -}}
{{- $former := list -}}
{{- $kept := list -}}
{{- $isInstalled := or .Release.IsUpgrade .Values.running.pod -}}
{{- if and $isInstalled (or .Values.serviceAccount.create .Values.rbac.create) -}}
{{- $wanted := include "raftq.serviceAccount" . -}}
{{- $former = without (include "raftq.runningAccounts" . | fromJsonArray) $wanted -}}
{{- $unrendered := empty .Values.serviceAccount.create | ternary (append $former $wanted) $former -}}
{{- range include "raftq.objectsIn" (list . .Values.extraManifests) | fromJsonArray -}}
{{- if eq (toString .kind) "ServiceAccount" }}{{ $unrendered = without $unrendered (.metadata).name }}{{ end -}}
{{- end -}}
{{- range without $unrendered "default" -}}
{{- $metadata := include "raftq.lookUpAccount" (list $ .) | fromJson | dig "metadata" dict -}}
{{- if include "raftq.ownsAccount" (list $ $metadata) }}{{ $kept = append $kept $metadata }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $_ := set .Values.running "formerAccounts" $former -}}
{{- $_ := set .Values.running "keptAccounts" $kept -}}
{{- end -}}

{{/* Return the names of the ServiceAccounts of the running StatefulSet and its pods, as a JSON list. */}}
{{- define "raftq.runningAccounts" -}}
{{- $names := list .Values.running.pod.serviceAccountName -}}
{{- with .Values.running.statefulSet -}}
{{- $isObserved := eq (int (.status).observedGeneration) (int .metadata.generation) -}}
{{- $isUpdated := eq (int (.status).updatedReplicas) (int (.status).replicas) -}}
{{- if not (and $isObserved $isUpdated) -}}
{{- range include "raftq.lookUpPods" $ | fromJsonArray -}}
{{- $names = append $names (.spec).serviceAccountName -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- compact $names | uniq | toJson -}}
{{- end -}}

{{/*
Return "true" if this copy of the chart created a ServiceAccount, and the user has not taken it over with Helm's
resource policy `keep`. Arguments: context, metadata of the account.
*/}}
{{- define "raftq.ownsAccount" -}}
{{- $root := index . 0 -}}
{{- $metadata := index . 1 -}}
{{- if and
  (eq (dig "annotations" "meta.helm.sh/release-name" "" $metadata) $root.Release.Name)
  (eq (dig "labels" "app.kubernetes.io/name" "" $metadata) "raftq")
  (eq (dig "labels" "app.kubernetes.io/instance" "" $metadata) (include "raftq.instance" $root))
  (ne (dig "annotations" "helm.sh/resource-policy" "" $metadata) "keep")
}}true{{ end -}}
{{- end -}}
