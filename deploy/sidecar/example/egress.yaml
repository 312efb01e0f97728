# Use this policy only if the pods' egress is already restricted. Otherwise, it blocks the application's connections.
# Fill in the API server's port and each of its addresses (docs/network-policies.md#the-kubernetes-api).
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: store-raftq-egress, labels: {raftq.io/sidecar: store}}
spec:
  podSelector: {matchLabels: {raftq.io/sidecar: store}}
  policyTypes: [Egress]
  egress:
    - to: [{podSelector: {matchLabels: {raftq.io/sidecar: store}}}]
      ports: [{port: 7400}, {port: 7480}]
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
    - to: [{ipBlock: {cidr: API_ADDRESS/32}}]
      ports: [{port: API_PORT}]
