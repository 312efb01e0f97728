# Values for a Kubernetes cluster that several teams share. docs/security.md explains how to use them.
# Copy them into your values file, and add only the source of the certificate under the key `tls`. That source is either
# a cert-manager issuer, as in `issuerRef: {name: ISSUER}`, or your own Secret, as in `secretName: SECRET`.
#
# The installation needs a cluster administrator, because auth.tokenReview creates a ClusterRoleBinding.
#
# To harden a running Helm release, first apply the values with `only: false`. Then switch all clients and singletons to
# https, and apply them again with `only: true`. Before you begin, give a token to all clients that read, and the admin
# token to those that administer the raftq cluster.
#
# The members authenticate each other on the Raft port, but this file does not encrypt that traffic, because the method
# cannot be changed without stopping all members. For a new installation, also set peers.authentication to tls, and
# either peers.issuerRef or peers.secretName.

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
