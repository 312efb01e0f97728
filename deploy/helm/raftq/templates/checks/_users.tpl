{{/* Checks that an upgrade does not change the user of a container, which may own files. */}}

{{/* Reject keeping the user 65532 for the whole pod if a container that never had that user would get it too. */}}
{{- define "raftq.validateKeptUser" -}}
{{- if .Values.running.pod -}}
{{- $kept := include "raftq.keptContainers" . | fromJsonArray -}}
{{- $others := include "raftq.extraNamesWithoutUser" . | fromJsonArray -}}
{{- range $kept }}{{ $others = without $others . }}{{ end -}}
{{- if and $kept $others -}}
{{- fail (printf (print
  "with leaderPorts, these containers should run as the user of their image: %s. But they would get the pod's user "
  "65532, which these containers still need for their files: %s. Set runAsUser: 65532 and runAsGroup: 65532 in the "
  "securityContext of the latter, or set `runAsUser: null` under `podSecurityContext` to give all containers their image's user"
) (join ", " $others) (join ", " $kept)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Reject the removal of leaderPorts if it would give raftq's user to a container that runs as the user of its image.
Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.validateUserUpgrade" -}}
{{- $root := index . 0 -}}
{{- $pod := (index . 1).spec.template.spec -}}
{{- $agent := first $pod.containers -}}
{{- $hadOwnUser := and (not ($pod.securityContext).runAsUser) (eq 65532 (int ($agent.securityContext).runAsUser)) -}}
{{- $getsDefault := eq 65532 (int (include "raftq.sharedSecurityContext" $root | fromYaml).runAsUser) -}}
{{- if and $hadOwnUser $getsDefault (not ($root.Values.securityContext).runAsUser) -}}
{{- with include "raftq.inheritingContainers" $root | fromJsonArray -}}
{{- fail (printf (print
  "without leaderPorts, these containers would run as the user 65532 instead of the user of their image, and could "
  "lose access to their files: %s. Set runAsUser in the securityContext of each, for root together with runAsNonRoot: "
  "false"
) (join ", " .)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
