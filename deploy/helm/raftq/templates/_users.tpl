{{/*
The users of the containers. By default, podSecurityContext gives all containers raftq's user. With leaderPorts, that
user moves to raftq's own containers, so that the application runs as the user of its image.
*/}}

{{/*
Render podSecurityContext. OpenShift assigns user and group IDs itself and rejects pods that specify others, so the
default IDs are omitted there. The template has to do this, because `null` in the values of a parent chart does not
remove a default.
*/}}
{{- define "raftq.podSecurityContext" -}}
{{- $context := .Values.podSecurityContext | default dict -}}
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" -}}
{{- range $name := list "runAsUser" "runAsGroup" "fsGroup" -}}
{{- if eq (dig $name 0 $context | int64) 65532 -}}
{{- $context = omit $context $name -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toYaml $context -}}
{{- end -}}

{{/*
Return "true" if the application already runs as raftq's user and keeps that user despite leaderPorts, or else nothing.
Another user could not write the application's files.
*/}}
{{- define "raftq.keepsUser" -}}
{{- $pod := .Values.running.pod | default dict -}}
{{- $user := (.Values.podSecurityContext).runAsUser | int -}}
{{- $hasDefault := and (eq $user 65532) (eq $user (($pod.securityContext).runAsUser | int)) -}}
{{- if and $hasDefault (include "raftq.inheritingContainers" . | fromJsonArray) }}true{{ end -}}
{{- end -}}

{{/* Return the names of the user's containers that already run and have no runAsUser, as a JSON list. */}}
{{- define "raftq.inheritingContainers" -}}
{{- $pod := .Values.running.pod | default dict -}}
{{- $running := list -}}
{{- range concat ($pod.containers | default list) ($pod.initContainers | default list) -}}
{{- $running = append $running .name -}}
{{- end -}}
{{- $names := list -}}
{{- range concat (.Values.extraContainers | default list) (.Values.extraInitContainers | default list) -}}
{{- if and (has .name $running) (kindIs "invalid" (.securityContext).runAsUser) -}}
{{- $names = append $names .name -}}
{{- end -}}
{{- end -}}
{{- toJson $names -}}
{{- end -}}

{{/*
Return the fields of podSecurityContext that apply only to raftq's own containers, as JSON. A user or group that is not
the default was chosen for the whole pod.
*/}}
{{- define "raftq.ownIdentity" -}}
{{- $context := include "raftq.podSecurityContext" . | fromYaml -}}
{{- $own := dict -}}
{{- $isChosen := and (not (kindIs "invalid" $context.runAsUser)) (ne (int $context.runAsUser) 65532) -}}
{{- if and .Values.routes (not $isChosen) (not (include "raftq.keepsUser" .)) -}}
{{- $own = pick $context "runAsNonRoot" "runAsUser" -}}
{{- if eq (int $context.runAsGroup) 65532 }}{{ $_ := set $own "runAsGroup" 65532 }}{{ end -}}
{{- end -}}
{{- toJson $own -}}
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

{{/*
Give runAsNonRoot back to each of the user's containers that meets the other rules of the `restricted` Pod Security
Standard, which requires that field. Other containers may run as root. Arguments: context, containers.
*/}}
{{- define "raftq.keepRestricted" -}}
{{- if (include "raftq.ownIdentity" (index . 0) | fromJson).runAsNonRoot -}}
{{- range index . 1 -}}
{{- with .securityContext -}}
{{- $dropsAll := has "ALL" ((.capabilities).drop | default list) -}}
{{- $isRestricted := and $dropsAll (eq "false" (toString .allowPrivilegeEscalation)) -}}
{{- if and $isRestricted (kindIs "invalid" .runAsNonRoot) (ne "0" (toString .runAsUser)) -}}
{{- $_ := set . "runAsNonRoot" true -}}
{{- end -}}
{{- end -}}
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

{{/* Render the part of NOTES.txt about a user that only the running pods record. */}}
{{- define "raftq.userNotes" -}}
{{- if and .Values.routes (include "raftq.keepsUser" .) }}

NOTE: These containers keep the user 65532, which may own their files:
{{ include "raftq.inheritingContainers" . | fromJsonArray | join ", " }}.
A new installation would use the user of their image. To keep 65532 there too, set runAsUser and runAsGroup in each
container's securityContext. To use the image's user now, set podSecurityContext.runAsUser=null.
{{- end }}
{{- end -}}
