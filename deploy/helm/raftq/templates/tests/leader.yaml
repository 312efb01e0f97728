{{- if include "raftq.isEnabled" . -}}
{{- include "raftq.loadContext" . -}}
{{- $usesTls := include "raftq.usesTls" (list . .Values.auth.reads) -}}
{{- $hasApi := include "raftq.hasApiPort" (list . "leader") -}}
{{- $service := print (include "raftq.name" .) (empty $hasApi | ternary "" "-leader") -}}
# `helm test` runs this pod. It checks that the Service NAME-leader routes to an agent that reports being the leader,
# and that the leader's proxy follows the agents.
apiVersion: v1
kind: Pod
metadata:
  name: {{ printf "%s-test-leader" (include "raftq.name" .) | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    # This pod must not have the members' labels, or the Services and the PodDisruptionBudget would select it.
    app.kubernetes.io/name: raftq-test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    config.linkerd.io/proxy-admin-shutdown: enabled
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- if .Values.podSecurityContext }}
  securityContext:
    {{- include "raftq.podSecurityContext" . | nindent 4 }}
  {{- end }}
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.tolerations }}
  tolerations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: ask
      image: {{ include "raftq.image" . | quote }}
      {{- with .Values.image.pullPolicy }}
      imagePullPolicy: {{ . | quote }}
      {{- end }}
      command:
        - python3
        - -c
        - |
          import json, os, time, urllib.request
          {{- if $usesTls }}
          import ssl

          class Context(ssl.SSLContext):  # verifies the same name as the agents do
              def wrap_socket(self, connection, server_hostname):
                  return super().wrap_socket(connection, server_hostname={{ include "raftq.serverName" . | quote }})

          context = Context(ssl.PROTOCOL_TLS_CLIENT)
          context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # ca.crt may be an intermediate CA
          {{- if .Values.tls.publicName }}
          context.load_default_certs()
          {{- else }}
          authorities = os.environ["CA"].encode("ascii", "ignore").decode()
          context.load_verify_locations(cadata=authorities.replace("-----BEGIN", "\n-----BEGIN"))
          {{- end }}
          urllib.request.install_opener(urllib.request.build_opener(urllib.request.HTTPSHandler(context=context)))
          {{- end }}

          token = os.environ.get("TOKEN", "").strip()
          headers = {"Authorization": f"Bearer {token.splitlines()[0].strip()}"} if token else {}
          {{- if not $hasApi }}
          # NAME-leader is exposed and has no port for the API, so this only checks that there is a leader.
          {{- end }}
          url = "{{ include "raftq.scheme" (list . .Values.auth.reads) }}://{{ $service }}:{{ .Values.service.port }}"

          def get(path):
              with urllib.request.urlopen(urllib.request.Request(url + path, headers=headers), timeout=5) as answer:
                  return json.load(answer)

          deadline = time.monotonic() + 30
          try:
              while True:
                  try:
                      leader = get("/leader")
                      if not leader[{{ $hasApi | empty | ternary "id" "is_me" | quote }}]:
                          raise OSError(f"{url}/leader reached a pod that is not the leader: {leader}")
                      {{- if .Values.proxy.ports }}
                      for problem in get("/v1/cluster")["routing_problems"]:
                          if problem["code"] == "proxy-without-leader":
                              raise OSError(f"{problem['message']} Run raftq doctor to find the cause.")
                      {{- end }}
                      break
                  except OSError as error:
                      if time.monotonic() > deadline:
                          raise
                      print(error, flush=True)
                      time.sleep(1)
              print(leader)
          finally:  # stop the Istio or Linkerd sidecar, if there is one, because it would keep this pod running
              for proxy in ("http://localhost:15020/quitquitquit", "http://localhost:4191/shutdown"):
                  try:
                      urllib.request.urlopen(urllib.request.Request(proxy, method="POST"), timeout=1).close()
                  except OSError:
                      pass
      {{- $needsCa := and $usesTls (not .Values.tls.publicName) }}
      {{- if or .Values.auth.reads $needsCa }}
      env:
      {{- end }}
      {{- if $needsCa }}
        - name: CA
          valueFrom:
            secretKeyRef:
              name: {{ include "raftq.httpCertificateSecret" . | quote }}
              key: ca.crt
      {{- end }}
      {{- if .Values.auth.reads }}
        - name: TOKEN
          valueFrom:
            secretKeyRef:
              name: {{ include "raftq.tokenSecret" . | quote }}
              key: token
      {{- end }}
      resources:
        requests:
          cpu: 10m
          memory: 32Mi
      {{- with .Values.securityContext }}
      securityContext:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
