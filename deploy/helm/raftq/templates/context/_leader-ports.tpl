{{/*
The value leaderPorts. Its rules are those of `raftq sidecar` (cli/sidecar/routing), except that the filter numbers the
proxy's ports in the given order. A test compares the two. Each entry becomes a route, which is a map with these keys:

- name, port, protocol, appProtocol: the port of the Services NAME-leader and NAME-leader-direct
- nodePort: the port of NAME-leader on the nodes, or 0 if Kubernetes chooses it
- target: the number of the application's port
- hasProxy: whether the clients pass the proxy
- podPort: the number of the port on which the pod receives the clients, which is the proxy's or else `target`
- targetPort: how NAME-leader refers to `podPort`
- targetName: the name that the container gives to `target`, if any
- given: the entry of leaderPorts, for messages
*/}}

{{/* Store the routes in `.Values.routes`, and add their ports to proxy.ports. */}}
{{- define "raftq.deriveRoutes" -}}
{{- $routes := list -}}
{{- $entries := list -}}
{{- if kindIs "slice" .Values.leaderPorts -}}
{{- $entries = .Values.leaderPorts -}}
{{- else if not (kindIs "invalid" .Values.leaderPorts) -}}
{{- $entries = list .Values.leaderPorts -}}
{{- end -}}
{{- /* `--set 'leaderPorts={}'` produces an empty string. */ -}}
{{- range without $entries "" -}}
{{- range $route := include "raftq.parseLeaderPort" (list $ .) | fromJsonArray -}}
{{- $isRepeated := false -}}
{{- range $routes -}}
{{- if and (eq .port $route.port) (eq .protocol $route.protocol) -}}
{{- $isRepeated = true -}}
{{- $meaning := list .target .hasProxy .name .appProtocol .nodePort -}}
{{- if not (deepEqual $meaning (list $route.target $route.hasProxy $route.name $route.appProtocol $route.nodePort)) -}}
{{- fail (printf
  "leaderPorts: the entries %s and %s both define the Service port %d; remove one, or give it another `port`"
  .given $route.given (int .port)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if not $isRepeated }}{{ $routes = append $routes $route }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $_ := set .Values "routes" $routes -}}
{{- if $routes -}}
{{- range $routes }}{{ include "raftq.validateRoute" (list $ .) }}{{ end -}}
{{- include "raftq.nameRoutes" . -}}
{{- include "raftq.chooseProxyPorts" . -}}
{{- end -}}
{{- end -}}

{{/*
Return the routes of one entry as a JSON list. There are several if the entry has no protocol, and the containers
declare its number for several. Arguments: context, entry.
*/}}
{{- define "raftq.parseLeaderPort" -}}
{{- $given := toJson (index . 1) -}}
{{- $entry := kindIs "map" (index . 1) | ternary (index . 1) (dict "port" (index . 1)) -}}
{{- $invalid := printf "leaderPorts: the entry %s" $given -}}
{{- range omit $entry "port" "targetPort" "nodePort" "protocol" "name" "appProtocol" "proxy" | keys | sortAlpha -}}
{{- fail (printf
  "%s has the unknown field %q; use port, targetPort, nodePort, protocol, name, appProtocol or proxy"
  $invalid .) -}}
{{- end -}}
{{- if kindIs "invalid" $entry.port -}}
{{- fail (printf
  "%s has no port; write a number, a name, or an object such as {port: 80, targetPort: 8080}"
  $invalid) -}}
{{- end -}}
{{- $port := include "raftq.text" $entry.port | trim -}}
{{- $target := kindIs "invalid" $entry.targetPort | ternary $port (include "raftq.text" $entry.targetPort | trim) -}}
{{- $isNamed := regexMatch "^[-0-9]*[a-zA-Z]" $target -}}
{{- $numbers := list $port $target -}}
{{- if $isNamed }}{{ $numbers = without $numbers $target }}{{ end -}}
{{- $nodePort := $entry.nodePort | default "" | include "raftq.text" | trim -}}
{{- if $nodePort }}{{ $numbers = append $numbers $nodePort }}{{ end -}}
{{- range $numbers -}}
{{- if not (and (regexMatch "^[1-9][0-9]{0,4}$" .) (le (atoi .) 65535)) -}}
{{- fail (printf "%s has the invalid port %s; use a number from 1 to 65535" $invalid .) -}}
{{- end -}}
{{- end -}}
{{- $protocol := $entry.protocol | default "" | toString | trim | upper -}}
{{- if not (has $protocol (list "" "TCP" "UDP" "SCTP")) -}}
{{- fail (printf "%s has an unknown protocol; use TCP, UDP or SCTP" $invalid) -}}
{{- end -}}
{{- if not (or (kindIs "invalid" $entry.proxy) (kindIs "bool" $entry.proxy)) -}}
{{- fail (printf "%s has an invalid value for proxy; use true or false, without quotes" $invalid) -}}
{{- end -}}
{{- $appProtocol := $entry.appProtocol | default "" | toString -}}
{{- $labelKey := "^([a-z0-9]([-.a-z0-9]*[a-z0-9])?/)?[a-zA-Z0-9]([-_.a-zA-Z0-9]{0,61}[a-zA-Z0-9])?$" -}}
{{- if and $appProtocol (not (regexMatch $labelKey $appProtocol)) -}}
{{- fail (printf "%s has an invalid appProtocol; use a name such as http or kubernetes.io/h2c" $invalid) -}}
{{- end -}}
{{- $found := list -}}
{{- $names := list -}}
{{- range include "raftq.applicationPorts" (index . 0) | fromJsonArray -}}
{{- $names = append $names .name -}}
{{- if and (has $target (list .name (toString (int .number)))) (has $protocol (list "" .protocol)) -}}
{{- $found = append $found . -}}
{{- end -}}
{{- end -}}
{{- if and $isNamed (not $found) -}}
{{- $kind := print $protocol " port" | trim -}}
{{- $known := compact $names | join ", " | default "there is none" -}}
{{- fail (printf
  "%s names no %s of your containers; use the port's number, or a name from `ports` in extraContainers (%s)"
  $invalid $kind $known) -}}
{{- end -}}
{{- $routes := list -}}
{{- $undeclared := dict "name" "" "number" (atoi $target) "protocol" ($protocol | default "TCP") -}}
{{- range $found | default (list $undeclared) -}}
{{- if and $entry.proxy (ne .protocol "TCP") -}}
{{- fail (printf "%s asks for the proxy, which forwards only TCP; remove the field proxy" $invalid) -}}
{{- end -}}
{{- $routes = append $routes (dict
  "given" $given
  "name" ($entry.name | default "" | toString)
  "targetName" .name
  "port" (atoi $port | default .number)
  "nodePort" (atoi $nodePort)
  "protocol" .protocol
  "appProtocol" $appProtocol
  "target" .number
  "hasProxy" (and (eq .protocol "TCP") (ne "false" (toString $entry.proxy)))
  "podPort" .number
  "targetPort" ($isNamed | ternary .name .number)
) -}}
{{- end -}}
{{- toJson $routes -}}
{{- end -}}

{{/* Reject a route with a port that raftq or another value already uses. Arguments: context, route. */}}
{{- define "raftq.validateRoute" -}}
{{- $values := (index . 0).Values -}}
{{- $route := index . 1 -}}
{{- $invalid := printf "leaderPorts: the entry %s" $route.given -}}
{{- if eq $route.protocol "TCP" -}}
{{- if has (int $route.target) (list 7400 7480 (int $values.proxy.metricsPort)) -}}
{{- fail (printf
  "%s leads to the port %d, which raftq itself uses; let your application listen on another port"
  $invalid (int $route.target)) -}}
{{- end -}}
{{- if eq (int $route.port) (int $values.service.port) -}}
{{- fail (printf
  "%s uses the Service port of the agents' HTTP API; choose another `port`, or change service.port"
  $invalid) -}}
{{- end -}}
{{- range $values.proxy.ports -}}
{{- if eq (int .port) (int $route.target) -}}
{{- fail (printf
  "%s leads to the port %s of proxy.ports; give your application's port %d instead"
  $invalid .name (int .targetPort)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $values.service.extraPorts -}}
{{- if and (eq (int .port) (int $route.port)) (eq (.protocol | default "TCP") $route.protocol) -}}
{{- fail (printf (print
  "%s uses the same Service port as %q in service.extraPorts; remove that item from service.extraPorts in the same "
  "upgrade"
) $invalid .name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Name the Service ports. Without a name in its entry, a port keeps the one that it has in the running Service, because
Kubernetes refuses connections for a moment after a rename. A new port gets the name of the container's port.
*/}}
{{- define "raftq.nameRoutes" -}}
{{- $taken := list "http" -}}
{{- range .Values.service.extraPorts }}{{ $taken = append $taken .name }}{{ end -}}
{{- range $route := .Values.routes -}}
{{- $running := include "raftq.runningServicePort" (list $ $route) | fromJson -}}
{{- if and (not .name) $running (not (has $running.name $taken)) }}{{ $_ := set . "name" $running.name }}{{ end -}}
{{- if .name -}}
{{- if or (has .name $taken) (not (regexMatch "^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$" .name)) -}}
{{- fail (printf (print
  "leaderPorts: the entry %s cannot have the name %q; choose a name of lower-case letters, digits and hyphens that is "
  "not one of: %s"
) .given .name (join ", " $taken)) -}}
{{- end -}}
{{- $taken = append $taken .name -}}
{{- end -}}
{{- end -}}
{{- range .Values.routes -}}
{{- if not .name -}}
{{- $name := .targetName -}}
{{- if or (not $name) (has $name $taken) }}{{ $name = printf "%s-%d" (lower .protocol) (int .port) }}{{ end -}}
{{- $_ := set . "name" $name -}}
{{- if has .name $taken -}}
{{- fail (printf
  "leaderPorts: the entry %s would get the name %s, which another port has; give the entry a `name`"
  .given .name) -}}
{{- end -}}
{{- $taken = append $taken .name -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Return "true" if leaderPorts is set and every port of the application passes the proxy, or else nothing. NAME-leader
then keeps an unready leader, whose proxy holds new connections until an application accepts them.
*/}}
{{- define "raftq.proxiesEveryPort" -}}
{{- $isProxied := list -}}
{{- range .Values.routes }}{{ $isProxied = append $isProxied .hasProxy }}{{ end -}}
{{- range .Values.service.extraPorts -}}
{{- $isProxied = append $isProxied (include "raftq.leadsToProxy" (list $ .) | eq "true") -}}
{{- end -}}
{{- if and .Values.routes (not (has false $isProxied)) }}true{{ end -}}
{{- end -}}

{{/* Return "true" if an item of service.extraPorts leads to the proxy, or else nothing. Arguments: context, item. */}}
{{- define "raftq.leadsToProxy" -}}
{{- $port := index . 1 -}}
{{- $proxyPorts := list -}}
{{- range (index . 0).Values.proxy.ports -}}
{{- $proxyPorts = concat $proxyPorts (list .name (toString (int .port))) -}}
{{- end -}}
{{- $target := $port.targetPort | default $port.port | toString -}}
{{- if and (eq "TCP" ($port.protocol | default "TCP")) (has $target $proxyPorts) }}true{{ end -}}
{{- end -}}
