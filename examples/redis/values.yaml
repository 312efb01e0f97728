# Helm values that run Redis in every pod of the agents, behind the proxy. examples/README.md has all the steps.
proxy:
  ports:
    # In every pod, the proxy forwards port 6380 to port 6379 of the leader's pod.
    - name: redis-proxy
      port: 6380
      targetPort: 6379

extraContainers:
  - name: redis
    image: localhost/redis:1
    # This server stores nothing on disk, and has no password. Add `--requirepass` outside of a test cluster.
    command: [redis-server, --save, "", --protected-mode, "no"]
    ports:
      - name: redis
        containerPort: 6379
    # Probe the application's own port. Through the proxy, every pod would report the health of the leader.
    readinessProbe:
      exec:
        command: [redis-cli, -e, ping]
      periodSeconds: 1
      failureThreshold: 2
    resources:
      requests:
        cpu: 20m
        memory: 16Mi
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop: [ALL]
