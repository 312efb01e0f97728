{{/* Tell the user which ServiceAccounts and permissions the chart keeps although the values do not ask for them. */}}
{{- define "raftq.accountNotes" -}}
{{- $kept := list -}}
{{- range .Values.running.keptAccounts }}{{ $kept = append $kept .name }}{{ end -}}
{{- range .Values.running.formerAccounts }}
{{- if has . $kept }}

NOTE: The previous ServiceAccount {{ . }} remains and keeps its permissions, because the old pods need them. After the
rollout, upgrade again with the same values to delete that account.
{{- else if $.Values.rbac.create }}

NOTE: The previous ServiceAccount {{ . }} keeps its permissions, because the old pods need them. After the rollout,
upgrade again with the same values to revoke them. Do not delete that account before the rollout has finished.
{{- end }}
{{- end }}
{{- $account := include "raftq.serviceAccount" . }}
{{- if has $account $kept }}

NOTE: serviceAccount.create is false, but the ServiceAccount {{ $account }} remains part of this Helm release, because
the pods use it. To manage it yourself, run this command, and then upgrade again with the same values:
  kubectl --namespace {{ .Release.Namespace }} annotate serviceaccount {{ $account }} \
    helm.sh/resource-policy=keep
After that upgrade, import the account into your own tool. Do not delete and recreate it, because that invalidates the
pods' service account tokens.
{{- end }}
{{- end -}}
