# Helm values that run server.py in every pod of the agents. docs/quick-start.md has all the steps.
# The server comes from a ConfigMap: kubectl create configmap web --from-file=examples/web/server.py
extraContainers:
  - name: web
    # The agents' image contains Python and aiohttp.
    image: localhost/raftq:0.16.0
    command: [/opt/raftq/bin/python, /app/server.py]
    ports:
      - name: web
        containerPort: 8080
    # If this probe fails in the leader's pod, the leader hands over to a pod that is Ready.
    readinessProbe:
      httpGet:
        path: /ready
        port: web
      periodSeconds: 1
      failureThreshold: 2
    resources:
      requests:
        cpu: 20m
        memory: 48Mi
    # Together with the chart's podSecurityContext, this satisfies the `restricted` Pod Security Standard.
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop: [ALL]
    volumeMounts:
      - name: web
        mountPath: /app
        readOnly: true

extraVolumes:
  - name: web
    configMap:
      name: web
