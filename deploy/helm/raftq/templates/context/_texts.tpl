{{/* Conversions of values, which know nothing of raftq's objects. */}}

{{/*
Convert a value to a string, for fields in which Kubernetes accepts only strings. YAML parses an unquoted 100 as a
number and an unquoted off as a boolean, and both users and tools often omit the quotes.
*/}}
{{- define "raftq.text" -}}
{{- kindIs "string" . | ternary . (toJson .) -}}
{{- end -}}

{{/* Convert each string of digits to its number, at any depth below some keys of a map. Arguments: map, keys. */}}
{{- define "raftq.unquote" -}}
{{- $map := first . -}}
{{- range $key := rest . -}}
{{- $given := index $map $key | list | toJson -}}
{{- $unquoted := regexReplaceAll `"(-?[0-9]+)"([,}\]])` $given "${1}${2}" -}}
{{- if ne $unquoted $given }}{{ $_ := set $map $key (fromJsonArray $unquoted | first) }}{{ end -}}
{{- end -}}
{{- end -}}

{{/*
Render a list of environment variables with string values. A boolean becomes `on` or `off` in a RAFTQ_ variable, and
`true` or `false` in any other.
*/}}
{{- define "raftq.variables" -}}
{{- $variables := list -}}
{{- range . -}}
{{- $variable := . -}}
{{- if and (kindIs "bool" .value) (hasPrefix "RAFTQ_" .name) -}}
{{- $variable = set (omit . "value") "value" (ternary "on" "off" .value) -}}
{{- else if not (kindIs "invalid" .value) -}}
{{- $text := include "raftq.text" .value -}}
{{- if and (gt (len $text) 15) (not (kindIs "string" .value)) -}}
{{- fail (printf "the value of the environment variable %s is a number that may have been rounded, because only 15 digits are exact; put the value in quotes" .name) -}}
{{- end -}}
{{- $variable = set (omit . "value") "value" $text -}}
{{- end -}}
{{- $variables = append $variables $variable -}}
{{- end -}}
{{- toYaml $variables -}}
{{- end -}}

{{/* Render a list of the user's containers, with the values of their environment variables as strings. */}}
{{- define "raftq.containers" -}}
{{- $containers := list -}}
{{- range . -}}
{{- $container := . -}}
{{- with .env -}}
{{- $container = set (omit $container "env") "env" (include "raftq.variables" . | fromYamlArray) -}}
{{- end -}}
{{- $containers = append $containers $container -}}
{{- end -}}
{{- toYaml $containers -}}
{{- end -}}

{{/*
Pass every string in a value through `tpl`, including keys, and return the result as the only item of a JSON list.
Arguments: context, value. `toYaml` before `tpl` would fold long lines and escape quotes inside the template actions.
*/}}
{{- define "raftq.renderStrings" -}}
{{- $root := index . 0 -}}
{{- $value := index . 1 -}}
{{- $result := $value -}}
{{- if kindIs "map" $value -}}
{{- $result = dict -}}
{{- range $key, $item := $value -}}
{{- $pair := include "raftq.renderStrings" (list $root (list $key $item)) | fromJsonArray | first -}}
{{- $_ := set $result (first $pair) (last $pair) -}}
{{- end -}}
{{- else if kindIs "slice" $value -}}
{{- $result = list -}}
{{- range $value -}}
{{- $result = append $result (include "raftq.renderStrings" (list $root .) | fromJsonArray | first) -}}
{{- end -}}
{{- else if and (kindIs "string" $value) (contains "{{" $value) -}}
{{- $result = tpl $value $root -}}
{{- end -}}
{{- list $result | toJson -}}
{{- end -}}

{{/* Convert a quantity such as 1.5Gi, 1e9 or 107374182400m (which is how Kubernetes stores 0.1Gi) to bytes. */}}
{{- define "raftq.bytes" -}}
{{- $unit := regexFind "[A-Za-z]+$" . -}}
{{- $power := regexFind "[kKMGTPE]" $unit | lower | default "-" -}}
{{- $bytes := divf (trimSuffix $unit . | float64) (eq $unit "m" | ternary 1000 1) -}}
{{- range until (index (dict "-" 0 "k" 1 "m" 2 "g" 3 "t" 4 "p" 5 "e" 6) $power) -}}
{{- $bytes = mulf $bytes (hasSuffix "i" $unit | ternary 1024 1000) -}}
{{- end -}}
{{- ceil $bytes | int64 -}}
{{- end -}}
