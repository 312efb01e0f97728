# Routes the requests for a host name to the web server in the leader's pod. Create it in the namespace of the Helm
# release. It uses the cluster's default ingress controller, unless you add `ingressClassName`.
#
# The backend is the direct route, which needs {port: 80, targetPort: web} in the Helm value leaderPorts.
# A Service that selects the label would fail requests in rollouts, because an ingress controller may stop using a
# terminating pod before the next leader has the label.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
spec:
  rules:
    - host: web.example.org
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: raftq-leader-direct
                port:
                  number: 80
