{{/* Templates that read the rules for expiring keys. A rule is a list of two trimmed strings: prefix and period. */}}

{{/*
Return the rules in the map expireKeys as a JSON list. An entry whose period is null or empty is no rule. Null alone
would not be enough, because Helm drops it and keeps the earlier period when it reuses the values of a Helm release.
*/}}
{{- define "raftq.expiryRules" -}}
{{- $rules := list -}}
{{- range $prefix, $period := . -}}
{{- with kindIs "invalid" $period | ternary "" (include "raftq.text" $period) | include "raftq.trim" -}}
{{- $rules = append $rules (list (include "raftq.trim" $prefix) .) -}}
{{- end -}}
{{- end -}}
{{- toJson $rules -}}
{{- end -}}

{{/* Return the rules in a value of the setting expire_keys as a JSON list. */}}
{{- define "raftq.splitExpiryRules" -}}
{{- $rules := list -}}
{{- range splitList "," . -}}
{{- if include "raftq.trim" . -}}
{{- $parts := splitn "=" 2 . -}}
{{- $rules = append $rules (list (include "raftq.trim" $parts._0) (include "raftq.trim" ($parts._1 | default ""))) -}}
{{- end -}}
{{- end -}}
{{- toJson $rules -}}
{{- end -}}

{{/* Format the map expireKeys as the value of RAFTQ_EXPIRE_KEYS. */}}
{{- define "raftq.expirySetting" -}}
{{- $entries := list -}}
{{- range include "raftq.expiryRules" . | fromJsonArray }}{{ $entries = append $entries (join "=" .) }}{{ end -}}
{{- sortAlpha $entries | join "," -}}
{{- end -}}

{{/* Remove what Python counts as whitespace, zero-width spaces and byte order marks from both ends of a string. */}}
{{- define "raftq.trim" -}}
{{- $spaces := `[\t-\r\x1c-\x1f\x85\pZ\x{200b}\x{feff}]+` -}}
{{- regexReplaceAll (printf "^%s|%[1]s$" $spaces) . "" -}}
{{- end -}}
