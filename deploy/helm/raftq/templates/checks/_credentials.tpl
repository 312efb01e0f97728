{{/* Reject an upgrade that would split the members, lock out their clients, or expose a token. */}}

{{/*
Reject an upgrade that stops using the Secret NAME-peers. Members with different shared secrets reject each other, so
the rollout would split the cluster in two. If that Secret does not exist and no pod is Ready, its name was a mistake.
Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.validatePeersSecret" -}}
{{- $name := (index . 1).metadata.name -}}
{{- $old := printf "%s-peers" $name -}}
{{- $mayRun := or (index . 0).Values.running.peersSecret (dig "status" "readyReplicas" 0 (index . 1)) -}}
{{- $isUsed := and $mayRun (include "raftq.mountsSecret" (list (index . 1) $old)) -}}
{{- if and $isUsed (ne (index . 0).Values.peers.secretName $old) -}}
{{- fail (printf (print
  "peers.secretName: the running members authenticate each other with the Secret %s, and would reject new pods that do "
  "not use it. Set `secretName: %[1]s` under `peers`. Alternatively, stop all members before the upgrade with `kubectl "
  "delete statefulset %[2]s --namespace %[3]s`, which keeps their data. By default, singletons also stop until the "
  "members are running again"
) $old $name (index . 0).Release.Namespace) -}}
{{- end -}}
{{- end -}}

{{/*
Reject another method of authentication between the members while an agent that uses the previous one is ready. The
pods count, and not their template, so that an upgrade can undo a change whose rollout hangs.
*/}}
{{- define "raftq.validatePeersMethod" -}}
{{- $variables := concat (include "raftq.environment" . | fromYamlArray) (.Values.extraEnv | default list) -}}
{{- $new := include "raftq.peersMethod" (dict "containers" (list (dict "name" "agent" "env" $variables))) -}}
{{- if and (include "raftq.replicas" . | int) (ne $new (include "raftq.peersMethod" .Values.running.pod)) -}}
{{- range include "raftq.lookUpPods" . | fromJsonArray -}}
{{- $old := include "raftq.peersMethod" .spec -}}
{{- if and (ne $old $new) (include "raftq.isAgentReady" .) -}}
{{- fail (printf (print
  "peers.authentication is %s, but the running members use %s, so they would reject the first new pod, and the rollout "
  "would hang. Set `authentication: %[2]s` under `peers`. To change the method, first scale to 0 pods, and wait until "
  "they are gone (docs/tls.md#use-certificates-on-the-raft-port)"
) $new $old) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Return the value of peers.authentication that corresponds to the spec of an agent's pod. */}}
{{- define "raftq.peersMethod" -}}
{{- $variables := include "raftq.agentVariables" . | fromJson -}}
{{- if $variables.RAFTQ_TLS_CERT }}tls{{ else if $variables.RAFTQ_PEER_SECRET_FILE }}secret{{ else }}none{{ end -}}
{{- end -}}

{{/*
Reject values that would refuse clients before they can switch to the new certificate, because the running agents serve
no TLS or do not use the generated CA. Arguments: context, running StatefulSet.
*/}}
{{- define "raftq.validateTlsUpgrade" -}}
{{- $root := index . 0 -}}
{{- $variables := include "raftq.agentVariables" $root.Values.running.pod | fromJson -}}
{{- $tls := $root.Values.tls -}}
{{- $refusesTokens := and $tls.enabled $root.Values.auth.enabled (not $tls.acceptsPlainTokens) -}}
{{- if and (or $tls.only $refusesTokens) (int (index . 1).spec.replicas) -}}
{{- if not $variables.RAFTQ_HTTP_TLS_CERT -}}
{{- fail (print
  "the running agents do not serve TLS yet, so this upgrade would lock out their clients, which still use http. First "
  "upgrade with `only: false` under `tls`, then switch the clients to https, and then "
  (empty $tls.only | ternary "delete that value" "set `only: true`") " (docs/tls.md#turn-tls-off-or-on)"
) -}}
{{- end -}}
{{- $certificate := (include "raftq.httpTlsFiles" $root | fromYaml).cert -}}
{{- if and $tls.only $tls.isGenerated (ne (base $variables.RAFTQ_HTTP_TLS_CERT) (base $certificate)) -}}
{{- fail (print
  "tls.only is true and the values name no certificate, but the running agents use one of your own, so a generated CA "
  "would lock out their clients and stop their singletons. To keep your certificate, restore tls.issuerRef or "
  "tls.secretName. To change to the generated CA, first upgrade with `only: false` under `tls`, and set it back "
  "once all clients trust that CA (docs/tls.md)"
) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Reject values with which the backup job would begin to send the API token in plain text, unless the user chose that.

`tls.enabled: false` is also the default of earlier charts, which reused values keep. It is therefore a choice only if
nothing is installed, or if the running agents serve TLS. An empty http_tls_cert always is, because no chart sets it.
*/}}
{{- define "raftq.validateBackupToken" -}}
{{- $tls := .Values.tls -}}
{{- $isAccepted := eq `""` (index (include "raftq.overrides" . | fromJson) "http_tls_cert" | toJson) -}}
{{- if and .Values.backup.enabled .Values.auth.enabled (not $tls.enabled) (not $isAccepted) -}}
{{- $job := include "raftq.lookUpBackupJob" . | fromJson | dig "spec" "jobTemplate" "spec" "template" "spec" dict -}}
{{- $saving := include "raftq.containerVariables" (list $job "save") | fromJson -}}
{{- $isSent := and $saving.RAFTQ_TOKEN (hasPrefix "http://" (get $saving "RAFTQ_SERVER")) -}}
{{- $agent := include "raftq.agentVariables" .Values.running.pod | fromJson -}}
{{- $isChosen := and $tls.isDeclined $agent.RAFTQ_HTTP_TLS_CERT -}}
{{- if not (or $job .Values.running.pod) -}}
{{- /* This may be an upgrade without access to the cluster. With auth.reads, the job always had the token. */ -}}
{{- $isSent = .Values.auth.reads -}}
{{- $isChosen = $tls.isDeclined -}}
{{- end -}}
{{- if not (or $isSent $isChosen) -}}
{{- $cause := "tls.enabled is false, which may be the reused default of an earlier chart" -}}
{{- $remedy := "set `enabled: true` under `tls`" -}}
{{- if not (include "raftq.usesAuthSecret" .) -}}
{{- $cause = printf "your own Secrets replace %s, so the agents generate no CA" (include "raftq.authSecret" .) -}}
{{- $remedy = print $remedy ", and name a certificate in tls.issuerRef or tls.secretName" -}}
{{- else if not $tls.isDeclined -}}
{{- $cause = "extraArgs or extraEnv sets http_tls_cert, whose CA the job does not know" -}}
{{- $remedy = "remove that setting, and name your certificate in tls.secretName" -}}
{{- end -}}
{{- fail (printf (print
  "the backup job needs the API token, and would send it in plain text, because %s. To encrypt it, %s. With `only: "
  "false` under `tls`, clients that use http keep working. To accept plain text instead, add `--http-tls-cert=` to extraArgs, which states that the "
  "agents have no certificate (docs/tls.md#turn-tls-off-or-on)"
) $cause $remedy) -}}
{{- end -}}
{{- end -}}
{{- end -}}
