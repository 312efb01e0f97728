# Helm values that run the ticket seller in Go in every pod of the agents. examples/tickets/README.md has all the steps.
leaderPorts: [8080]

extraContainers:
  - name: tickets
    image: localhost/tickets:1
    env:
      - name: TOKEN  # has two lines during a rotation, so send only the first
        valueFrom: {secretKeyRef: {name: raftq-auth, key: token}}
    readinessProbe:
      httpGet: {path: /ready, port: 8080}
      periodSeconds: 1
      failureThreshold: 2
    resources:
      requests: {cpu: 50m, memory: 16Mi}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities: {drop: [ALL]}
