{{/* Reject the agent settings in extraArgs and extraEnv with which one of the chart's objects would disagree. */}}
{{- define "raftq.validateOverrides" -}}
{{- $overrides := include "raftq.overrides" . | fromJson -}}
{{- if $overrides -}}
{{- range $key, $rule := include "raftq.overrideRules" . | fromYaml -}}
{{- if and (hasKey $overrides $key) (not (include "raftq.followsRule" (list (index $overrides $key) $rule))) -}}
{{- $option := printf "--%s (RAFTQ_%s)" (replace "_" "-" $key) (upper $key) -}}
{{- $instead := empty $rule.use | ternary "" (printf ", and use %s instead" $rule.use) -}}
{{- fail (printf "extraArgs or extraEnv sets %s, but %s: remove the setting%s" $option $rule.cause $instead) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range include "raftq.environment" . | fromYamlArray -}}
{{- if include "raftq.isGiven" (list $ .name) -}}
{{- fail (printf (print
  "extraEnv sets %s, which the chart already sets: use the corresponding chart value, or override the setting in "
  "extraArgs"
) .name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Return "true" if a value follows its rule, or else nothing. Arguments: value (null if unknown), rule. */}}
{{- define "raftq.followsRule" -}}
{{- $value := index . 0 -}}
{{- $rule := index . 1 -}}
{{- if $rule.forbidden -}}
{{- if not (regexMatch $rule.forbidden (toString $value | lower)) }}true{{ end -}}
{{- else if kindIs "string" $value -}}
{{- range $rule.allowed -}}
{{- if eq (include "raftq.normalSetting" .) (include "raftq.normalSetting" $value) }}true{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Return one spelling for the values that mean the same to the agent: of a switch, a path or a list. */}}
{{- define "raftq.normalSetting" -}}
{{- if has (lower .) (list "on" "off" "auto") -}}
{{- lower . -}}
{{- else if hasPrefix "/" . -}}
{{- clean . -}}
{{- else -}}
{{- regexSplit " *, *" . -1 | compact | uniq | sortAlpha | join "," -}}
{{- end -}}
{{- end -}}

{{/*
Return a YAML map from each setting on which a rendered object depends to its rule:

- allowed: the values that agree with the objects. A value that the chart cannot know is none of them.
- forbidden: instead of that, a pattern for the values that disagree. An unknown value reads as `<nil>`.
- cause: what depends on the setting.
- use: the chart value that changes the setting and the objects together, if there is one.

A setting needs no rule if the objects follow it, as the grace period follows the timeouts.
*/}}
{{- define "raftq.overrideRules" -}}
{{- $name := include "raftq.name" . -}}
{{- $auth := .Values.auth -}}
{{- $tls := .Values.tls -}}
{{- $own := dict -}}
{{- range include "raftq.environment" . | fromYamlArray }}{{ $_ := set $own .name (.value | default "") }}{{ end -}}
{{- $loopback := `^(localhost|127[.].*|\[?::1\]?)$` -}}
data: {allowed: [/data], cause: the chart mounts the volume at /data}
raft_port: {allowed: ["7400"], cause: the chart's Services and NetworkPolicies use the port 7400}
http_port: {allowed: ["7480"], cause: the chart's Services and probes use the port 7480, use: service.port}
raft_host:
  forbidden: {{ print $loopback (eq .Values.peers.authentication "none" | ternary "|^$" "") | quote }}
  cause: the headless Service gives the members the pod's addresses
http_host:
  {{- if .Values.proxy.ports }}
  allowed: ["", 0.0.0.0]
  cause: the probes connect to the pod's address, and the proxy to 127.0.0.1
  {{- else }}
  forbidden: {{ quote $loopback }}
  cause: the chart's Services and probes connect to the pod's address
  {{- end }}
name: {allowed: [$(RAFTQ_NAME)], cause: the StatefulSet names the members, use: fullnameOverride}
namespace:
  allowed: [{{ quote .Release.Namespace }}, $(RAFTQ_NAMESPACE)]
  cause: the chart's objects are in the namespace of the Helm release
service:
  allowed: [{{ quote $own.RAFTQ_SERVICE }}]
  cause: the pods get their DNS names from the Service {{ $own.RAFTQ_SERVICE }}
  use: fullnameOverride
first_ordinal:
  allowed: [{{ int .Values.ordinalsStart | quote }}]
  cause: the StatefulSet begins at another ordinal
  use: ordinalsStart
pod_selector:
  {{- $instance := printf "app.kubernetes.io/instance=%s" (include "raftq.instance" .) }}
  allowed: {{ list $own.RAFTQ_POD_SELECTOR $instance (print "app.kubernetes.io/name=raftq," $instance) | toJson }}
  cause: the chart's Services select the pods by their name and instance
label_key:
  allowed: [{{ quote .Values.roleLabel }}]
  cause: the chart's Services select the label {{ .Values.roleLabel }}
  use: roleLabel
kubernetes: {forbidden: ^off$, cause: the chart's Services select a label that the agents set with the Kubernetes API}
{{- if .Values.nofailover }}
config:
  allowed: [{{ quote (get $own "RAFTQ_CONFIG") }}]
  cause: the chart passes nofailover to the agents in a settings file of its own
  use: one option in extraArgs for each setting of your file
{{- end }}

{{- if or .Values.directRoute.enabled .Values.rbac.create }}
direct_route:
  allowed: [{{ get $own "RAFTQ_DIRECT_ROUTE" | quote }}]
  cause: the chart creates the direct route's Service and permissions
  use: directRoute.enabled
{{- end }}
{{- if .Values.directRoute.enabled }}
direct_route_ports:
  allowed: [{{ quote $own.RAFTQ_DIRECT_ROUTE_PORTS }}]
  cause: the Service {{ $name }}-leader-direct has other ports
  use: leaderPorts
{{- end }}
{{- if .Values.rbac.create }}
leader_services:
  allowed: [{{ get $own "RAFTQ_LEADER_SERVICES" | quote }}]
  cause: the chart grants the permissions for each namespace with leader Services
  use: leaderServices
release_leases:
  allowed: [{{ get $own "RAFTQ_RELEASE_LEASES" | quote }}]
  cause: the chart grants the permissions for each Lease
  use: releaseLeases
{{- if not $auth.tokenReview }}
pod_token_review:
  allowed: ["off", ""]
  cause: the chart grants no permission to create TokenReviews
  use: auth.tokenReview
{{- end }}
{{- end }}

{{- if include "raftq.usesAuthSecret" . }}
auth_secret: {allowed: [/etc/raftq/auth], cause: the chart mounts the Secret {{ $name }}-auth at /etc/raftq/auth}
auth_secret_name:
  allowed: [{{ include "raftq.authSecret" . | quote }}, ""]
  cause: the chart mounts the Secret {{ $name }}-auth
  use: auth.secretName and peers.secretName
auth_copies:
  forbidden: '^<nil>$|[$][(]'
  cause: the chart derives the paths of the credentials from that directory, and cannot know its value
  use: a literal path
{{- end }}
{{- with get (dict "secret" "peer_secret_file" "tls" "tls_cert") .Values.peers.authentication }}
{{ . }}:
  forbidden: ^$
  cause: the chart's NetworkPolicies assume that the members authenticate each other
  use: peers.authentication
{{- end }}
auth_reads:
  allowed: {{ $auth.reads | ternary (list "on") (list "off" "") | toJson }}
  cause: the proxies and `helm test` get the API token only from the chart
  use: auth.reads
{{- if and .Values.backup.enabled (not $auth.enabled) }}
auth_writes: {allowed: ["off"], cause: the backup job has no API token, use: auth.enabled}
{{- end }}
{{- if or $auth.reads (and .Values.backup.enabled $auth.enabled) }}
token_file:
  allowed: {{ include "raftq.tokenFiles" (list . "token") }}
  cause: the chart's own clients send the API token in the Secret {{ include "raftq.tokenSecret" . }}
  use: auth.secretName
{{- end }}
{{- if .Values.monitoring.podMonitor.enabled }}
metrics_token_file:
  allowed: {{ $auth.metricsToken | ternary (include "raftq.tokenFiles" (list . "metrics-token")) `[""]` }}
  cause: the PodMonitor gets its metrics token only from the chart
  use: auth.metricsToken and auth.secretName
{{- end }}

http_tls_only:
  allowed: {{ if $tls.only }}["on"]{{ else if $tls.acceptsPlainTokens }}["off"]{{ else }}["auto", "off", ""]{{ end }}
  cause: the chart's Services and its own clients get their protocol only from the chart
  use: tls.only
{{- if $tls.enabled }}
{{- range $key, $file := pick (include "raftq.httpTlsFiles" . | fromYaml) "cert" "key" }}
http_tls_{{ $key }}:
  allowed: [{{ quote $file }}]
  cause: the chart's own clients expect the certificate that the values under `tls` describe
  use: tls.enabled, with tls.secretName if you have a certificate of your own,
{{- end }}
{{- end }}
{{- end -}}

{{/* Return the paths at which the agent finds a token of the chart, as a JSON list. Arguments: context, key. */}}
{{- define "raftq.tokenFiles" -}}
{{- $files := list (include "raftq.tokenFile" .) -}}
{{- if not (index . 0).Values.auth.secretName -}}
{{- $files = append $files (print "/etc/raftq/auth/" (index . 1)) -}}
{{- end -}}
{{- toJson $files -}}
{{- end -}}
