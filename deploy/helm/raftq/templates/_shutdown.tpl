{{/* How long a pod may take to stop. */}}

{{/* The agent's default for endpoint_settle_ms in a pod. */}}
{{- define "raftq.defaultDrainMilliseconds" -}}
3000
{{- end -}}

{{/* The agent's drain time according to drainSeconds, where 0 leaves the agent's default. */}}
{{- define "raftq.drainMilliseconds" -}}
{{- mul .Values.drainSeconds 1000 | default (include "raftq.defaultDrainMilliseconds" .) -}}
{{- end -}}

{{/*
Longest time that an orderly stop of the agent can take: the steps of shutdown.py, and those that close the agent.
Arguments: context, and the drain time in ms that applies unless the user sets endpoint_settle_ms.
*/}}
{{- define "raftq.shutdownSeconds" -}}
{{- $root := index . 0 -}}
{{- $election := include "raftq.profile" $root | eq "steady" | ternary 2000 800 -}}
{{- $election = include "raftq.setting" (list $root "maximum_election_timeout_ms" $election) | float64 -}}
{{- $quorum := include "raftq.setting" (list $root "quorum_wait_ms" 10000) | float64 -}}
{{- $application := include "raftq.setting" (list $root "application_stop_timeout_ms" 10000) | float64 -}}
{{- $settle := include "raftq.setting" (list $root "endpoint_settle_ms" (index . 1)) | float64 -}}
{{- /* 29 s: label 1, routes 5, open requests 3, leaving the cluster after scaling down 15, volume 5. */ -}}
{{- divf (addf (mulf 4 $election) $quorum $application $settle 29000) 1000 | ceil | int -}}
{{- end -}}

{{/*
Shortest terminationGracePeriodSeconds that the chart accepts as a value. If the chart adds the preStop hook, it adds
drainSeconds to the result, which also covers a longer drain of the agent.
*/}}
{{- define "raftq.minimumGracePeriodSeconds" -}}
{{- $drain := include "raftq.addsDrainHook" . | empty | ternary "raftq.drainMilliseconds" "raftq.defaultDrainMilliseconds" -}}
{{- include "raftq.shutdownSeconds" (list . (include $drain .)) -}}
{{- end -}}

{{/* Grace period of the pods. The preStop hook counts against it, and must not shorten the time after SIGTERM. */}}
{{- define "raftq.gracePeriodSeconds" -}}
{{- $hook := include "raftq.addsDrainHook" . | empty | ternary 0 .Values.drainSeconds -}}
{{- max (int64 .Values.terminationGracePeriodSeconds) (include "raftq.minimumGracePeriodSeconds" . | int64) | add $hook -}}
{{- end -}}
