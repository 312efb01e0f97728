{{/* The user's objects in extraObjects. `.Values.extraManifests` has their rendered text. */}}

{{/* Return the items of extraObjects as YAML documents, with their templates rendered. */}}
{{- define "raftq.renderExtraObjects" -}}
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
{{- end -}}

{{/* Return the objects of a YAML text that are in the pods' namespace, as a JSON list. Arguments: context, text. */}}
{{- define "raftq.objectsIn" -}}
{{- $namespace := (index . 0).Release.Namespace -}}
{{- $objects := list -}}
{{- range regexSplit "(?m)^---" (index . 1) -1 -}}
{{- /* Helm ends each document with one line break, which belongs to a text block in its last line. */ -}}
{{- $document := fromYaml (print (trim .) "\n") -}}
{{- range eq "List" (toString $document.kind) | ternary $document.items (list $document) -}}
{{- if and . (eq $namespace ((.metadata).namespace | default $namespace | toString)) -}}
{{- $objects = append $objects . -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $objects -}}
{{- end -}}

{{/*
Return a hash of the data of those ConfigMaps and Secrets in extraObjects that the user's containers use, or nothing if
there are none.
*/}}
{{- define "raftq.configChecksum" -}}
{{- $used := include "raftq.usedConfiguration" . | fromJsonArray -}}
{{- $data := dict -}}
{{- /* The text is still missing if an item of extraObjects includes the StatefulSet's template. */ -}}
{{- range include "raftq.objectsIn" (list . (.Values.extraManifests | default "")) | fromJsonArray -}}
{{- $key := list .kind (.metadata).name -}}
{{- if has $key $used }}{{ $_ := set $data (join "/" $key) (pick . "data" "binaryData" "stringData") }}{{ end -}}
{{- end -}}
{{- with $data }}{{ toJson . | sha256sum }}{{ end -}}
{{- end -}}

{{/*
Return the ConfigMaps and Secrets that the user's containers mount or take variables from, as a JSON list of pairs of a
kind and a name.
*/}}
{{- define "raftq.usedConfiguration" -}}
{{- $sources := list -}}
{{- $mounted := list -}}
{{- range concat (.Values.extraContainers | default list) (.Values.extraInitContainers | default list) -}}
{{- range .volumeMounts }}{{ $mounted = append $mounted .name }}{{ end -}}
{{- range .env }}{{ $sources = append $sources .valueFrom }}{{ end -}}
{{- range .envFrom }}{{ $sources = append $sources . }}{{ end -}}
{{- end -}}
{{- range .Values.extraVolumes -}}
{{- if has .name $mounted }}{{ $sources = concat $sources ((.projected).sources | default (list .)) }}{{ end -}}
{{- end -}}
{{- $kinds := dict
  "configMap" "ConfigMap" "configMapRef" "ConfigMap" "configMapKeyRef" "ConfigMap"
  "secret" "Secret" "secretRef" "Secret" "secretKeyRef" "Secret"
-}}
{{- $used := list -}}
{{- range $sources -}}
{{- /* Kubernetes rejects a source or a reference that is not a map, with a clearer message than Helm's. */ -}}
{{- range $field, $reference := kindIs "map" . | ternary . dict -}}
{{- if and (hasKey $kinds $field) (kindIs "map" $reference) -}}
{{- $used = append $used (list (get $kinds $field) (or $reference.secretName $reference.name)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $used -}}
{{- end -}}
