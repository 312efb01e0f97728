# Use this policy only if the pods' ingress is already restricted. Otherwise, it blocks the application's clients.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: store-raftq-ingress, labels: {raftq.io/sidecar: store}}
spec:
  podSelector: {matchLabels: {raftq.io/sidecar: store}}
  policyTypes: [Ingress]
  ingress:
    - from: [{podSelector: {matchLabels: {raftq.io/sidecar: store}}}]
      ports: [{port: 7400}, {port: 7480}]
