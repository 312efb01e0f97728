# Append this entry to `patches`. After the rollout, change targetPort to 17000 in leader.yaml. In ingress.yaml and
# egress.yaml, add the port 7000. In your own policies, allow the same clients on port 17000 as on port 7000.
# The proxy accepts connections on port 17000, and forwards them to port 7000 of the leader's pod.
- patch: |
    - op: add
      path: /spec/template/spec/containers/-
      value:
        name: proxy
        image: localhost/raftq
        args: [proxy, "--listen=:17000", --port=7000, --close-after=1, --follow-held-label, "--metrics-listen=:7481"]
        ports: [{name: proxy, containerPort: 17000}, {name: proxy-metrics, containerPort: 7481}]
        startupProbe:
          {httpGet: {path: /livez, port: 7481}, periodSeconds: 1, timeoutSeconds: 2, failureThreshold: 300}
        readinessProbe: {httpGet: {path: "/readyz?agent=1", port: 7481}, periodSeconds: 2, timeoutSeconds: 5}
        livenessProbe: {httpGet: {path: /livez, port: 7481}, timeoutSeconds: 5, failureThreshold: 6}
        lifecycle: {preStop: {sleep: {seconds: 5}}} # the drain time, after 2 seconds for the handover
        resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 512Mi}}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
          readOnlyRootFilesystem: true
          runAsNonRoot: true
          runAsUser: 65532
          seccompProfile: {type: RuntimeDefault}
  target: {kind: StatefulSet}
