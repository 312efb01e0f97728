# For a namespace that restricts incoming connections. It lets the pods read each other's reports and copy data.
# Apply it before you install, so that the chart sees it and admits the agents' own traffic.
# Your own policy must admit the clients to the proxy's port 17379.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: redis-replicas
spec:
  podSelector: &members
    matchLabels: {app.kubernetes.io/name: raftq, app.kubernetes.io/instance: raftq}
  policyTypes: [Ingress]
  ingress:
    - from: [{podSelector: *members}]
      ports: [{port: 6379}, {port: 6380}, {port: 6381}]
