{{/*
Reject labels of pods that are not members if they replace a label of the chart or of Kubernetes, or look like a role.
Arguments: context, the value that has `podLabels`, the keys that are taken.
*/}}
{{- define "raftq.validateOtherPodLabels" -}}
{{- $values := (index . 0).Values -}}
{{- $owner := index . 1 -}}
{{- $taken := index . 2 -}}
{{- range $key, $value := (get $values $owner).podLabels -}}
{{- if has $key $taken -}}
{{- fail (printf "%s.podLabels sets %q, which the chart or Kubernetes sets: use another key" $owner $key) -}}
{{- end -}}
{{- if and (eq $key $values.roleLabel) (has $value (list "leader" "follower")) -}}
{{- fail (printf
  "%s.podLabels sets %q to %q, by which Services select the agents' pods: use another key or value"
  $owner $key $value) -}}
{{- end -}}
{{- end -}}
{{- end -}}
