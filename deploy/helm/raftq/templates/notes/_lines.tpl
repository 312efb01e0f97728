{{/*
Break the paragraphs and the list items ("  - ") of a text at 80 columns. Other indented lines stay as they are, because
they are commands. The notes contain names of any length, so their lines cannot be broken in the source.
*/}}
{{- define "raftq.fillLines" -}}
{{- $lines := list -}}
{{- range splitList "\n" . -}}
{{- $previous := last $lines | default "" -}}
{{- if or (and (regexMatch "^\\S" $previous) (regexMatch "^\\S" .)) (and (hasPrefix "  - " $previous) (hasPrefix "    " .)) -}}
{{- $lines = append (initial $lines) (print $previous " " (trim .)) -}}
{{- else -}}
{{- $lines = append $lines . -}}
{{- end -}}
{{- end -}}
{{- range $index, $line := $lines -}}
{{- if $index }}{{ "\n" }}{{ end -}}
{{- if hasPrefix "  - " $line -}}
{{- print "  - " (trimPrefix "  - " $line | wrap 76 | replace "\n" "\n    ") -}}
{{- else -}}
{{- hasPrefix " " $line | ternary $line (wrap 80 $line) -}}
{{- end -}}
{{- end -}}
{{- end -}}
