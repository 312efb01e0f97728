# Values for a Kubernetes cluster that several teams share. docs/security.md explains how to use them.
# Add only the source of the certificate, which is either a cert-manager issuer or your own Secret:
#
#     helm install raftq CHART --namespace raftq --values values-hardened.yaml --set tls.issuerRef.name=ISSUER
#     helm install raftq CHART --namespace raftq --values values-hardened.yaml --set tls.secretName=SECRET
#
# The installation needs a cluster administrator, because auth.tokenReview creates a ClusterRoleBinding.
#
# To harden a running Helm release, first upgrade it with this file and `--set tls.only=false`. Then switch all clients
# and singletons to https, and upgrade again with `--set tls.only=true`. Before you begin, give a token to all clients
# that read, and the admin token to those that administer the raftq cluster.
#
# The members authenticate each other on the Raft port, but this file does not encrypt that traffic, because the method
# cannot be changed without stopping all members. For a new installation, also set peers.authentication=tls and either
# peers.issuerRef or peers.secretName.

tls:
  enabled: true
  only: true

auth:
  enabled: true
  reads: true
  adminToken: true
  metricsToken: true
  tokenReview: true

limits:
  namespaceElections: 100
  namespaceCandidates: 200
  namespaceJoinsPerSecond: 100
  clientRequestsPerSecond: 50
  clientConnections: 64

rbac:
  cli:
    create: true
