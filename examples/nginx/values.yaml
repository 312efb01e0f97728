# Helm values that run nginx in every pod of the agents, behind the proxy. examples/README.md has all the steps.
proxy:
  ports:
    # In every pod, the proxy forwards port 8081 to port 8080 of the leader's pod.
    - name: nginx-proxy
      port: 8081
      targetPort: 8080

extraContainers:
  - name: nginx
    image: localhost/nginx:1
    command: [nginx]
    ports:
      - name: nginx
        containerPort: 8080
    # Probe the application's own port. Through the proxy, every pod would report the health of the leader.
    readinessProbe:
      httpGet:
        path: /
        port: nginx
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
