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
Return the names of the containers that already run as the pod's user 65532 and keep it despite leaderPorts, as a JSON
list. Another user could not write their files. A new name counts as a rename if such a container has left its list.
*/}}
{{- define "raftq.keptContainers" -}}
{{- $pod := .Values.running.pod | default dict -}}
{{- $names := list -}}
{{- $user := (.Values.podSecurityContext).runAsUser | int -}}
{{- if and .Values.routes (eq $user 65532) (eq $user (($pod.securityContext).runAsUser | int)) -}}
{{- $names = include "raftq.inheritingContainers" . | fromJsonArray -}}
{{- range $field, $value := dict "containers" "extraContainers" "initContainers" "extraInitContainers" -}}
{{- $running := get $pod $field | default list -}}
{{- $wanted := get $.Values $value | default list -}}
{{- $removed := without (include "raftq.namesWithoutUser" $running | fromJsonArray) "agent" "raftq-proxy" -}}
{{- range $wanted }}{{ $removed = without $removed .name }}{{ end -}}
{{- $added := include "raftq.namesWithoutUser" $wanted | fromJsonArray -}}
{{- range $running }}{{ $added = without $added .name }}{{ end -}}
{{- if $removed }}{{ $names = concat $names $added }}{{ end -}}
{{- end -}}
{{- end -}}
{{- uniq $names | toJson -}}
{{- end -}}

{{/* Return the names of the user's containers that have no runAsUser, and already run without one, as a JSON list. */}}
{{- define "raftq.inheritingContainers" -}}
{{- $pod := .Values.running.pod | default dict -}}
{{- $containers := concat ($pod.containers | default list) ($pod.initContainers | default list) -}}
{{- $running := include "raftq.namesWithoutUser" $containers | fromJsonArray -}}
{{- $names := list -}}
{{- range include "raftq.extraNamesWithoutUser" . | fromJsonArray -}}
{{- if has . $running }}{{ $names = append $names . }}{{ end -}}
{{- end -}}
{{- toJson $names -}}
{{- end -}}

{{/* Return the names of the user's containers that have no runAsUser, as a JSON list. */}}
{{- define "raftq.extraNamesWithoutUser" -}}
{{- $containers := concat (.Values.extraContainers | default list) (.Values.extraInitContainers | default list) -}}
{{- include "raftq.namesWithoutUser" $containers -}}
{{- end -}}

{{/* Return the names of those containers in a list that have no runAsUser, as a JSON list. */}}
{{- define "raftq.namesWithoutUser" -}}
{{- $names := list -}}
{{- range . -}}
{{- if kindIs "invalid" (.securityContext).runAsUser }}{{ $names = append $names .name }}{{ end -}}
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
{{- if and .Values.routes (not $isChosen) (not (include "raftq.keptContainers" . | fromJsonArray)) -}}
{{- $own = pick $context "runAsNonRoot" "runAsUser" -}}
{{- if eq (int $context.runAsGroup) 65532 }}{{ $_ := set $own "runAsGroup" 65532 }}{{ end -}}
{{- end -}}
{{- toJson $own -}}
{{- end -}}

{{/*
Return the names of the user's containers that get runAsNonRoot back, as a JSON list. They meet the other rules of the
`restricted` Pod Security Standard, which requires that field. Other containers may run as root.
*/}}
{{- define "raftq.restrictedContainers" -}}
{{- $names := list -}}
{{- if (include "raftq.ownIdentity" . | fromJson).runAsNonRoot -}}
{{- range $container := concat (.Values.extraContainers | default list) (.Values.extraInitContainers | default list) -}}
{{- with .securityContext -}}
{{- $dropsAll := has "ALL" ((.capabilities).drop | default list) -}}
{{- $isRestricted := and $dropsAll (eq "false" (toString .allowPrivilegeEscalation)) -}}
{{- if and $isRestricted (kindIs "invalid" .runAsNonRoot) (ne "0" (toString .runAsUser)) -}}
{{- $names = append $names $container.name -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $names -}}
{{- end -}}
