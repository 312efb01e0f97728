{{/* Render the part of NOTES.txt about the credentials that clients of the HTTP API need. */}}
{{- define "raftq.clientNotes" -}}
{{- $name := include "raftq.name" . -}}
{{- $kubectl := printf "kubectl --namespace %s" .Release.Namespace -}}
{{- $auth := .Values.auth -}}
{{- $tls := .Values.tls -}}
{{- $tokenFile := include "raftq.setting" (list . "token_file" "") -}}
{{- if $auth.enabled }}

{{ $auth.reads | ternary "Clients and the web UI need a token." "Reading or writing data needs a token." }}
{{- if and $tokenFile (ne $tokenFile (include "raftq.tokenFile" (list . "token"))) }}
The agents read the API token from {{ $tokenFile }}.
{{- else }}
To print the API token, for writers:
  {{ $kubectl }} get secret {{ include "raftq.tokenSecret" . }} \
    -o jsonpath='{.data.token}' | base64 -d | head -n 1
Give readers the key read-token instead{{ if $auth.secretName }}, if your Secret has it{{ end }}.
{{- end }}
{{- end }}
{{- if $auth.adminToken }}

Administrative requests need the admin token. To print it:
  {{ $kubectl }} get secret {{ include "raftq.tokenSecret" . }} \
    -o jsonpath='{.data.admin-token}' | base64 -d | head -n 1
{{- end }}
{{- if $tls.publicName }}

Clients of the agents' HTTP API must verify the name {{ $tls.publicName }}, because the certificate does not name the
chart's Services.
{{- else if $tls.enabled }}

Clients in other pods reach the agents' HTTP API at
https://{{ include "raftq.serverName" . }}:{{ int .Values.service.port }},
and need the CA certificate (docs/security.md). To save it{{ if $tls.isGenerated }} once the pods are ready{{ end }}:
  {{ $kubectl }} get secret {{ include "raftq.httpCertificateSecret" . }} \
    -o jsonpath='{.data.ca\.crt}' | base64 -d > raftq-ca.crt
{{- else if and $auth.enabled (not (include "raftq.setting" (list . "http_tls_cert" ""))) }}

NOTE: TLS is off, so clients send the API token and the data in plain text. To encrypt them,
{{ if not (include "raftq.usesAuthSecret" .) }}name a certificate under `tls`, and {{ end }}take the steps in docs/tls.md#turn-tls-off-or-on.
{{- if hasKey (include "raftq.givenSettings" . | fromJson) "http_tls_cert" }} Also remove --http-tls-cert= from extraArgs.{{ end }}
{{- end }}
{{- if and $tls.enabled $tls.acceptsPlainTokens }}

WARNING: tls.only is false, so the agents accept tokens in plain text from other pods. That may be the reused default of
an earlier chart. Once those clients use https, apply your values file without that value (docs/tls.md).
{{- end }}
{{- if and .Values.rbac.cli.create (not .Values.rbac.cli.subjects) }}

To let a team adopt and list its singletons without access to the Secrets in this namespace, bind the Role
{{ $name }}-cli to its group:
  {{ $kubectl }} create rolebinding TEAM-{{ $name }}-cli \
    --role={{ $name }}-cli --group=TEAM
{{- end }}
{{- end -}}
