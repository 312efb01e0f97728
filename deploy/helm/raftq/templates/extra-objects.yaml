{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- range $index, $object := .Values.extraObjects }}
{{- $text := "" }}
{{- if kindIs "string" $object }}
{{- $text = tpl $object $ }}
{{- else }}
{{- $text = include "raftq.renderStrings" (list $ $object) | fromJsonArray | first | toYaml }}
{{- end }}
{{- range regexSplit "(?m)^---" $text -1 }}
{{- $parsed := fromYaml . }}
{{- if and $parsed (not (and $parsed.apiVersion $parsed.kind)) }}
{{- fail (printf "extraObjects[%d] is not a Kubernetes object: %s" $index ($parsed.Error | default "add apiVersion and kind")) }}
{{- end }}
{{- end }}
---
{{ $text }}
{{- end }}
{{- end }}
