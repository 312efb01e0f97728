{{/*
Reject the rules for expiring keys with which the agent would not start. These checks repeat config/expiry_rules.py.
They are not in values.schema.json, which could neither find an overlap nor give a remedy.
*/}}
{{- define "raftq.validateExpiry" -}}
{{- with include "raftq.expiryProblem" (include "raftq.expiryRules" .Values.expireKeys | fromJsonArray) -}}
{{- fail (printf "expireKeys: %s (docs/data.md#expire-keys)" .) -}}
{{- end -}}
{{- $given := include "raftq.setting" (list . "expire_keys" "") -}}
{{- if not (contains "$(" $given) -}}
{{- with include "raftq.expiryProblem" (include "raftq.splitExpiryRules" $given | fromJsonArray) -}}
{{- fail (printf "--expire-keys (RAFTQ_EXPIRE_KEYS) in extraArgs or extraEnv: %s (docs/data.md#expire-keys)" .) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Return the first problem in a list of rules with its remedy, or nothing. Each rule is a prefix and a period. */}}
{{- define "raftq.expiryProblem" -}}
{{- $problems := list -}}
{{- $prefixes := list -}}
{{- range . -}}
{{- $prefix := first . -}}
{{- $period := last . -}}
{{- $unit := get (dict "s" 1 "m" 60 "h" 3600 "d" 86400) (trunc -1 $period) -}}
{{- with regexFind `[,=$]|[^\pL\pM\pN\pP\pS]` $prefix -}}
{{- $problems = append $problems (printf (print
  "the prefix %q contains %+q; choose a prefix without spaces, invisible characters, commas, = and $"
) $prefix .) -}}
{{- end -}}
{{- if not (regexMatch "[/:._-]$" $prefix) -}}
{{- $problems = append $problems (printf (print
  "the prefix %q could also match unrelated keys; end it with one of /:._- as in order/, and put it in quotes if YAML "
  "would read it as a number"
) $prefix) -}}
{{- else if not (regexMatch "^[1-9][0-9]*[smhd]$" $period) -}}
{{- $problems = append $problems (printf (print
  "the period %q of the prefix %q is invalid; write one whole number and one of the units s, m, h and d, such as 90m"
) $period $prefix) -}}
{{- else if gt (mulf (regexFind "[0-9]{1,9}" $period) $unit) (mulf 366 86400) -}}
{{- $problems = append $problems (printf (print
  "the period %q of the prefix %q is too long; set at most 366d, or remove the rule to keep these keys forever"
) $period $prefix) -}}
{{- end -}}
{{- $prefixes = append $prefixes $prefix -}}
{{- end -}}
{{- $previous := "" -}}
{{- range sortAlpha $prefixes -}}
{{- if and $previous (hasPrefix $previous .) -}}
{{- $problems = append $problems (printf (print
  "the prefixes %q and %q overlap, so a key could have two periods; remove one of them"
) $previous .) -}}
{{- end -}}
{{- $previous = . -}}
{{- end -}}
{{- with $problems }}{{ first . }}{{ end -}}
{{- end -}}
