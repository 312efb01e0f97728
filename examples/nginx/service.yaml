# Optional: makes `nginx` a second DNS name of the Service raftq-leader. Create it in the namespace of the clients.
apiVersion: v1
kind: Service
metadata:
  name: nginx
spec:
  type: ExternalName
  # NAME-leader.NAMESPACE.svc.CLUSTER_DOMAIN, here for the Helm release `raftq` in the namespace `raftq`.
  externalName: raftq-leader.raftq.svc.cluster.local
