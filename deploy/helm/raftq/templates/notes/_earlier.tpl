{{/* Render the part of NOTES.txt about values whose name or meaning has changed. */}}
{{- define "raftq.earlierNotes" -}}
{{- $name := include "raftq.name" . -}}
{{- $shutdown := include "raftq.minimumGracePeriodSeconds" . | int -}}
{{- if lt (int .Values.terminationGracePeriodSeconds | default $shutdown) $shutdown }}

WARNING: terminationGracePeriodSeconds {{ .Values.terminationGracePeriodSeconds }} may be too short for a graceful shutdown, so the chart uses {{ include "raftq.gracePeriodSeconds" . }} instead.
To remove this warning, delete that value from your values file.
{{- end }}
{{- with .Values.monitoring.overridden }}

NOTE: Your values set all three switches under `monitoring`, as the defaults of earlier charts did, so monitoring.enabled
overrides `false` in: {{ join ", " . }}. To let a `false` take effect, delete the switches of the objects that you want
from your values file (docs/monitoring.md).
{{- end }}
{{- if include "raftq.isEarlier" . }}

This Helm release still uses values or defaults from version 0.1.0 of the chart. They keep working, but you should
migrate as follows (CHANGELOG.md#upgrade-from-the-first-010-release):
{{- if .Values.auth.secretName }}
  - Set `secretName: {{ .Values.auth.secretName }}` and `reads: {{ .Values.auth.reads }}` under `auth`. They replace the value `token`.
{{- else if not .Values.auth.enabled }}
  - Set `enabled: true` under `auth` to require the API token for writes. Until then, anyone who can reach port 7480 can change
    the data.
{{- end }}
{{- if not .Values.networkPolicy.enabled }}
  - Set `enabled: true` under `networkPolicy` to let only members connect to port 7400. If you have your own NetworkPolicies for
    these pods, read docs/network-policies.md first.
{{- end }}
{{- if .Values.extraContainers }}
  - Mount the volume kubernetes-api in all extraContainers that use the Kubernetes API. After the migration, they no
    longer get a service account token automatically.
{{- end }}
{{- with .Values.service.annotations }}
  - Copy service.annotations to service.leaderAnnotations and service.followersAnnotations. After the migration,
    service.annotations applies only to the Service {{ $name }}.
{{- end }}
{{- if eq .Values.peers.secretName (printf "%s-peers" $name) }}
  - Set `secretName: {{ .Values.peers.secretName }}` under `peers` to keep the members' shared secret.
{{- end }}
  - Delete the deprecated values `token` and `birth` from your values file. The ConfigMap {{ $name }}-bootstrap replaces `birth`.
When you have set these values and all pods have been replaced, finish the migration with this command:
  kubectl --namespace {{ .Release.Namespace }} delete configmap {{ $name }}-birth
{{- end }}
{{- end -}}
