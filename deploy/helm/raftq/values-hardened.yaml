# Values for a Kubernetes cluster that several teams share. docs/security.md explains how to use them.
#
# The installation needs a cluster administrator, because auth.tokenReview creates a ClusterRoleBinding.
#
# To harden a running Helm release, first apply the values without `only: true`. Then switch all clients and singletons
# to https, and apply them again with it. Before you begin, give a token to all clients that read, and the admin
# token to those that administer the raftq cluster. If you use a certificate of your own, keep its values under `tls`.

tls:
  enabled: true # replaces a `false` among the values that Helm reuses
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
