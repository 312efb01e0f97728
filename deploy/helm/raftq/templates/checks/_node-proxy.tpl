{{/* Reject the values with which the node proxies would serve nobody, or would bypass the user's NetworkPolicies. */}}
{{- define "raftq.validateNodeProxy" -}}
{{- $name := include "raftq.name" . -}}
{{- if not (include "raftq.nodeProxyServicePorts" . | fromJsonArray) -}}
{{- fail (print
  "nodeProxy.enabled is true, but leaderPorts has no TCP port that passes the proxy: add your application's port to "
  "leaderPorts, without `proxy: false`, or set `enabled: false` under `nodeProxy`"
) -}}
{{- end -}}
{{- if gt (len $name) 50 -}}
{{- fail (printf (print
  "the name %q has %d characters, but nodeProxy.enabled allows 50, because the Service name %[1]s-leader-local would "
  "be too long: run the proxy as a sidecar of your clients instead (docs/open-connections.md)"
) $name (len $name)) -}}
{{- end -}}
{{- $kubernetes := .Capabilities.KubeVersion.Version -}}
{{- if and .Values.nodeProxy.fallback (semverCompare "<1.34.0-0" $kubernetes) -}}
{{- fail (printf (print
  "nodeProxy.fallback needs Kubernetes 1.34 or later, but the version is %s: set `fallback: false` under `nodeProxy`. "
  "If you render the chart without a cluster, give Helm your cluster's version with --kube-version"
) $kubernetes) -}}
{{- end -}}
{{- if and .Values.networkPolicy.isUninformed (not .Values.networkPolicy.enabled) -}}
{{- fail (print
  "nodeProxy.enabled is true, but the chart cannot see your NetworkPolicies without access to the cluster, so clients "
  "could bypass your policies for the members through the node proxies. Under `networkPolicy`, set "
  "`allowExternal: false` to admit only the clients that your policies allow. If you have no policies, or write all of "
  "them yourself, set `enabled: false` there (docs/network-policies.md#node-proxies)"
) -}}
{{- end -}}
{{- $taken := keys (include "raftq.nodeProxySelector" . | fromYaml) -}}
{{- $taken = concat $taken (list "controller-revision-hash" "pod-template-generation") -}}
{{- include "raftq.validateOtherPodLabels" (list . "nodeProxy" $taken) -}}
{{- end -}}
