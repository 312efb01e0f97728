# Helm values that run nginx in every pod of the agents. Clients reach the leader's nginx at http://raftq-leader.
# examples/README.md has all the steps.
leaderPorts:
  - 8080
  - {port: 80, targetPort: 8080} # a second Service port for the same port of nginx

extraContainers:
  - name: nginx
    image: localhost/nginx:1
    command: [nginx]
    ports:
      - name: nginx
        containerPort: 8080
    # If this probe fails in the leader's pod, the leader hands over to a pod that is Ready.
    readinessProbe:
      httpGet:
        path: /
        port: nginx
      periodSeconds: 1
      failureThreshold: 2
    resources:
      requests: {cpu: 20m, memory: 16Mi}
    # With the numeric USER in the Dockerfile, these settings fit the `restricted` Pod Security Standard.
    securityContext:
      allowPrivilegeEscalation: false
      capabilities: {drop: [ALL]}
