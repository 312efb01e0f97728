{{/*
Authentication between the members (shared secret or TLS), and of clients (tokens). By default, the agents generate
the shared secret and the tokens, store them in the Secret NAME-auth, and copy them to their volumes. The user can
provide a Secret for the shared secret or for the tokens instead.
*/}}
{{- define "raftq.authSecret" -}}
{{- printf "%s-auth" (include "raftq.name" .) -}}
{{- end -}}

{{/* Return "true" if the Secret NAME-auth is needed, or nothing if the user's Secrets replace it. */}}
{{- define "raftq.usesAuthSecret" -}}
{{- if or (not .Values.auth.secretName) (and (eq .Values.peers.authentication "secret") (not .Values.peers.secretName)) -}}
true
{{- end -}}
{{- end -}}

{{/* Return the name of the Secret that holds the API token, the admin token and the metrics token. */}}
{{- define "raftq.tokenSecret" -}}
{{- .Values.auth.secretName | default (include "raftq.authSecret" .) -}}
{{- end -}}

{{/* Return the path from which the agent reads a token. Arguments: context, key in the Secret. */}}
{{- define "raftq.tokenFile" -}}
{{- (index . 0).Values.auth.secretName | empty | ternary "/data/raftq." "/etc/raftq/token/" }}{{ index . 1 -}}
{{- end -}}

{{/* Return the name of the Secret that holds the members' TLS certificate and key. */}}
{{- define "raftq.certificateSecret" -}}
{{- .Values.peers.secretName | default (printf "%s-tls" (include "raftq.name" .)) -}}
{{- end -}}

{{/* Return a YAML map from KEY to the name of the Secret that the agent's container mounts at /etc/raftq/KEY. */}}
{{- define "raftq.secrets" -}}
{{- if include "raftq.usesAuthSecret" . }}
auth: {{ include "raftq.authSecret" . | quote }}
{{- end }}
{{- if eq .Values.peers.authentication "tls" }}
peers: {{ include "raftq.certificateSecret" . | quote }}
{{- else if and (eq .Values.peers.authentication "secret") .Values.peers.secretName }}
peers: {{ .Values.peers.secretName | quote }}
{{- end }}
{{- with .Values.auth.secretName }}
token: {{ . | quote }}
{{- end }}
{{- if .Values.tls.enabled }}
http-tls: {{ include "raftq.httpCertificateSecret" . | quote }}
{{- end }}
{{- end -}}

{{- define "raftq.authEnvironment" -}}
{{- if include "raftq.usesAuthSecret" . }}
- name: RAFTQ_AUTH_SECRET
  value: /etc/raftq/auth
{{- end }}
{{- if eq .Values.peers.authentication "secret" }}
- name: RAFTQ_PEER_SECRET_FILE
  value: {{ .Values.peers.secretName | empty | ternary "/data/raftq.secret" "/etc/raftq/peers/secret" }}
{{- end }}
{{- if eq .Values.peers.authentication "tls" }}
- name: RAFTQ_TLS_CERT
  value: /etc/raftq/peers/tls.crt
- name: RAFTQ_TLS_KEY
  value: /etc/raftq/peers/tls.key
- name: RAFTQ_TLS_CA
  value: /etc/raftq/peers/ca.crt
{{- end }}
{{- if not (include "raftq.isGiven" (list . "RAFTQ_TOKEN_FILE")) }}
- name: RAFTQ_TOKEN_FILE
  value: {{ include "raftq.tokenFile" (list . "token") }}
{{- end }}
{{- if .Values.auth.adminToken }}
- name: RAFTQ_ADMIN_TOKEN_FILE
  value: {{ include "raftq.tokenFile" (list . "admin-token") }}
{{- end }}
{{- if .Values.auth.metricsToken }}
- name: RAFTQ_METRICS_TOKEN_FILE
  value: {{ include "raftq.tokenFile" (list . "metrics-token") }}
{{- end }}
{{- if .Values.auth.tokenReview }}
- name: RAFTQ_POD_TOKEN_REVIEW
  value: "on"
{{- end }}
- name: RAFTQ_AUTH_WRITES
  value: {{ .Values.auth.enabled | ternary "on" "off" | quote }}
{{- if not (include "raftq.isGiven" (list . "RAFTQ_AUTH_READS")) }}
- name: RAFTQ_AUTH_READS
  value: {{ .Values.auth.reads | ternary "on" "off" | quote }}
{{- end }}
{{- end -}}

{{- define "raftq.validateAuth" -}}
{{- if and .Values.auth.reads (not .Values.auth.enabled) -}}
{{- fail "auth.reads is true but auth.enabled is false, so clients without the API token could change data that they cannot read: set auth.enabled=true or auth.reads=false. With auth.reads=false, any client can read and change the data" -}}
{{- end -}}
{{- if and (eq .Values.peers.authentication "tls") (not .Values.peers.secretName) (not .Values.peers.issuerRef) -}}
{{- fail (printf "peers.authentication is tls, but no certificate is configured: set peers.issuerRef to a cert-manager issuer, or set peers.secretName to a Secret with tls.crt, tls.key and ca.crt. The certificate must be valid for *.%s-headless.%s.svc" (include "raftq.name" .) .Release.Namespace) -}}
{{- end -}}
{{- end -}}

{{/*
Reject an upgrade that stops using the Secret NAME-peers. Members with different shared secrets reject each other, so
the rollout would split the cluster in two. Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.validatePeersSecret" -}}
{{- $name := (index . 1).metadata.name -}}
{{- $old := printf "%s-peers" $name -}}
{{- if and (include "raftq.mountsSecret" (list (index . 1) $old)) (ne (index . 0).Values.peers.secretName $old) -}}
{{- fail (printf "peers.secretName: the running members authenticate each other with the Secret %s, and would reject new pods that do not use it. Set peers.secretName=%[1]s. Alternatively, stop all members before the upgrade with `kubectl delete statefulset %[2]s --namespace %[3]s`, which keeps their data. By default, singletons also stop until the members are running again" $old $name (index . 0).Release.Namespace) -}}
{{- end -}}
{{- end -}}
