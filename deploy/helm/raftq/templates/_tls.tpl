{{/* TLS on the HTTP API. The agents serve TLS and plain HTTP on the same port, unless tls.only is true. */}}

{{/* Return the name of the Secret that holds the certificate and key of the HTTP API. */}}
{{- define "raftq.httpCertificateSecret" -}}
{{- .Values.tls.secretName | default (printf "%s-http-tls" (include "raftq.name" .)) -}}
{{- end -}}

{{/* Return the scheme that clients should use. */}}
{{- define "raftq.scheme" -}}
{{- .Values.tls.enabled | ternary "https" "http" -}}
{{- end -}}

{{/*
Return the appProtocol of the HTTP port. A service mesh or a gateway parses the traffic as this protocol, so a port that
carries both plain HTTP and TLS must be declared as `tcp`.
*/}}
{{- define "raftq.appProtocol" -}}
{{- if .Values.tls.only }}https{{ else if .Values.tls.enabled }}tcp{{ else }}http{{ end -}}
{{- end -}}

{{/* Return the name that a client verifies when it connects to an agent by address. */}}
{{- define "raftq.serverName" -}}
{{- .Values.tls.publicName | default (printf "%s.%s.svc" (include "raftq.name" .) .Release.Namespace) -}}
{{- end -}}

{{/* Return the DNS names of the certificate as a JSON list. A public CA would refuse the names of Services. */}}
{{- define "raftq.dnsNames" -}}
{{- $names := list (include "raftq.serverName" .) -}}
{{- if not .Values.tls.publicName -}}
{{- $name := include "raftq.name" . -}}
{{- $namespace := printf ".%s" .Release.Namespace -}}
{{- $zone := printf "%s.svc" $namespace -}}
{{- $domain := printf "%s.%s" $zone (.Values.clusterDomain | default "cluster.local" | trimAll "." | lower) -}}
{{- range $service := list "" "-leader" "-leader-direct" "-followers" -}}
{{- range list "" $namespace $zone $domain }}{{ $names = append $names (print $name $service .) }}{{ end -}}
{{- end -}}
{{- range list $zone $domain }}{{ $names = append $names (printf "*.%s-headless%s" $name .) }}{{ end -}}
{{- $names = append $names "localhost" -}}
{{- end -}}
{{- range .Values.tls.extraDnsNames }}{{ $names = append $names (trim . | lower) }}{{ end -}}
{{- $names | compact | uniq | toJson -}}
{{- end -}}

{{- define "raftq.tlsEnvironment" -}}
{{- if .Values.tls.enabled }}
- name: RAFTQ_HTTP_TLS_CERT
  value: /etc/raftq/http-tls/tls.crt
- name: RAFTQ_HTTP_TLS_KEY
  value: /etc/raftq/http-tls/tls.key
{{- if not .Values.tls.publicName }}
- name: RAFTQ_HTTP_TLS_CA
  value: /etc/raftq/http-tls/ca.crt
{{- end }}
- name: RAFTQ_HTTP_TLS_SERVER_NAME
  value: {{ include "raftq.serverName" . | quote }}
{{- if .Values.tls.only }}
- name: RAFTQ_HTTP_TLS_ONLY
  value: "on"
{{- end }}
{{- end }}
{{- end -}}

{{- define "raftq.validateTls" -}}
{{- $tls := .Values.tls -}}
{{- range $key := list "only" "secretName" "issuerRef" "extraDnsNames" "publicName" -}}
{{- if and (get $tls $key) (not $tls.enabled) -}}
{{- fail (printf "tls.%s is set but tls.enabled is false, so the agents would serve only plain HTTP: set tls.enabled=true, or set tls.%[1]s=null" $key) -}}
{{- end -}}
{{- end -}}
{{- if and $tls.enabled (not $tls.secretName) (not $tls.issuerRef) -}}
{{- fail (printf "tls.enabled is true, but no certificate is configured: set tls.issuerRef.name to a cert-manager issuer, or set tls.secretName to a Secret with a certificate for %s (docs/tls.md)" (include "raftq.serverName" .)) -}}
{{- end -}}
{{- if and $tls.issuerRef (not $tls.issuerRef.name) -}}
{{- fail "tls.issuerRef has no name: set tls.issuerRef.name to the name of a cert-manager issuer" -}}
{{- end -}}
{{- if and $tls.extraDnsNames (not $tls.issuerRef) -}}
{{- fail "tls.extraDnsNames has no effect without tls.issuerRef, because the chart cannot change the certificate in your Secret: add the names to that certificate, and set tls.extraDnsNames=null" -}}
{{- end -}}
{{- $secret := include "raftq.httpCertificateSecret" . -}}
{{- $isShared := and $tls.enabled (eq .Values.peers.authentication "tls") (eq $secret (include "raftq.certificateSecret" .)) -}}
{{- if and $isShared (or $tls.issuerRef .Values.peers.issuerRef) -}}
{{- fail (printf "the HTTP API and the members both use the Secret %s, but the certificate that cert-manager writes there would suit only one of them: set tls.secretName to another name" $secret) -}}
{{- end -}}
{{- end -}}

{{/*
Reject an upgrade from plain HTTP straight to TLS only. No client can use TLS before that upgrade, so all clients would
be refused, and all singletons would stop. Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.validateTlsUpgrade" -}}
{{- $statefulset := index . 1 -}}
{{- $servesTls := false -}}
{{- range $statefulset.spec.template.spec.containers -}}
{{- range .env }}{{ if eq .name "RAFTQ_HTTP_TLS_CERT" }}{{ $servesTls = true }}{{ end }}{{ end -}}
{{- end -}}
{{- if and (index . 0).Values.tls.only (int $statefulset.spec.replicas) (not $servesTls) -}}
{{- fail "tls.only is true, but the running agents do not serve TLS yet, so this upgrade would lock out their clients and stop their singletons. First upgrade with tls.only=false, then switch all clients and singletons to https, and then set tls.only=true (docs/tls.md)" -}}
{{- end -}}
{{- end -}}
