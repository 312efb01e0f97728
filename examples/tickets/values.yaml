# Helm values that run the ticket seller in every pod of the agents. docs/keep-state.md has all the steps.
leaderPorts: [8080]

extraContainers:
  - name: tickets
    # The agents' image contains Python, aiohttp and raftq's client.
    image: localhost/raftq:0.15.0
    command: [/opt/raftq/bin/python, /app/server.py]
    env:
      - name: TOKEN  # has two lines during a rotation, and the client sends only the first
        valueFrom: {secretKeyRef: {name: raftq-auth, key: token}}
    readinessProbe:
      httpGet: {path: /ready, port: 8080}
      periodSeconds: 1
      failureThreshold: 2
    resources:
      requests: {cpu: 50m, memory: 64Mi}
    securityContext:
      allowPrivilegeEscalation: false
      capabilities: {drop: [ALL]}
    volumeMounts:
      - {name: code, mountPath: /app, readOnly: true}

extraVolumes:
  - name: code
    configMap: {name: tickets}
