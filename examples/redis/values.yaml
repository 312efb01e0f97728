# Helm values that run Redis in every pod of the agents. Clients reach the leader's Redis at raftq-leader:6379.
# examples/README.md has all the steps. Subscribers hang if the leader's node is lost: see docs/open-connections.md.
leaderPorts: [6379]

extraContainers:
  - name: redis
    image: docker.io/library/redis:8
    # This server has no password. It has no replica either, so it refuses every write with the error NOREPLICAS,
    # because the next leader would lack the data. To store keys, use examples/redis_replicas.
    args: [redis-server, --save, "", --protected-mode, "no", --min-replicas-to-write, "1"]
    # If this probe fails in the leader's pod, the leader hands over to a pod that is Ready.
    readinessProbe:
      exec:
        command: [redis-cli, -e, ping]
      periodSeconds: 1
      failureThreshold: 2
    resources:
      requests: {cpu: 20m, memory: 32Mi}
    # The image starts as root. These settings fit the `restricted` Pod Security Standard, and 999 is its user `redis`.
    securityContext:
      runAsUser: 999
      runAsGroup: 999
      allowPrivilegeEscalation: false
      capabilities: {drop: [ALL]}
